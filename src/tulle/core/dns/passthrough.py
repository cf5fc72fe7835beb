"""Lets containers' DNS queries for external names skip the daemon.

tulle redirects the queries of containers to its own server. This module gives the kernel the suffixes of all
names that the daemon may answer. Queries for other names *pass through* to the container's own DNS server.

Suffixes have four sources, of which ``names/suffixes.py`` computes the first three:

- The cluster: its domain, and the DNS labels of its networks (``zones``), such as ``shop`` for ``db.shop``.
- Registered names with dots, such as the alias ``api.example.com``.
- Each container's ``View``, which has its networks and its Docker links.
- The containers' search domains.

A suffix is added before a name with that suffix can be answered. Unused suffixes are harmless, and are
removed later.

The rules are in each container's chain ``passthrough``. A query passes only if all of these hold:

- The container's Docker links and search domains are known. Until then, the chain is empty.
- Its name has none of the suffixes. nftables cannot find the end of a name, so ``xt_bpf`` checks that.
- Its server is in the set ``answering``. A reply adds a server, and an ICMP error removes it, so that the
  daemon can replace a dead server.
- Its server has a route. Without one, as after a VPN failure, the query takes tulle's last-resort route
  (``host/dns/redirect_routes.py``). It then has a loopback source, and gets nowhere unless it is redirected.
"""

from collections.abc import Sequence

from tulle.core.dns.views import DnsViews
from tulle.host.concurrency.checks import Check
from tulle.host.dns.redirects import Redirects
from tulle.host.dns.suffix_filter import SuffixFilter
from tulle.names import suffixes
from tulle.names.hostname import wire_form
from tulle.names.nameserver import Nameserver
from tulle.names.visible import View
from tulle.networks.endpoints import Endpoint

CLEANUP_DELAY = 60.0
"""Seconds between a change and the removal of unused suffixes. By then, a new daemon knows the names, links
and search domains that are in use."""


class Passthrough:
    """Keeps the suffixes in ``suffix_filter`` up to date. ``redirects`` writes the containers' rules.

    Create this before ``views`` and ``redirects`` start.
    """

    def __init__(
        self, suffix_filter: SuffixFilter, names: Nameserver, views: DnsViews, redirects: Redirects
    ) -> None:
        self._filter, self._names, self._views, self._redirects = suffix_filter, names, views, redirects
        self._domain = wire_form(names.domain)
        self._common = suffixes.of_cluster(names.domain, views.zones())
        """The suffixes that the cluster's domain and its zones need, whatever names exist."""
        self.cleanup = Check("the filter for external DNS names", self._clean_up, debounce=CLEANUP_DELAY)
        # The previous daemon's suffixes stay until the first cleanup.
        suffix_filter.replace(self._suffixes_of_names(), keep_others=True)
        self.cleanup.request()
        names.directory.name_listeners.append(self._name_changed)
        views.listeners.append(self._view_changed)
        # Containers keep the previous daemon's rules until this event is set, when ``views`` has started.
        containers_known = redirects.use_filter(suffix_filter, views.may_pass_through)
        views.start_listeners.append(containers_known.set)

    def close(self) -> None:
        self._names.directory.name_listeners.remove(self._name_changed)
        self._views.listeners.remove(self._view_changed)
        self._redirects.suffix_filter = None  # the last queries are still being answered
        self._filter.close()

    def _name_changed(self, name: bytes) -> None:
        if needed := suffixes.of_name(name, self._domain, self._common):
            self._filter.add(needed)
            self.cleanup.request()

    def _view_changed(self, endpoints: Sequence[Endpoint], view: View) -> None:
        self._filter.add(suffixes.of_view(view))
        self._redirects.check_passthrough(endpoints[0].container)
        self.cleanup.request()

    def _suffixes_of_names(self) -> set[bytes]:
        """The suffixes for all registered names, and for stored names expected back after a restart."""
        expected_back = self._names.learning.expected if self._names.learning else ()
        directory = self._names.directory
        of_unreachable_hosts = directory.last_resort.names() if directory.last_resort else ()
        names = (*directory.names(), *of_unreachable_hosts, *expected_back)
        return self._common.union(*(suffixes.of_name(name, self._domain, self._common) for name in names))

    def _clean_up(self) -> float | None:
        """Remove unused suffixes. Returns the seconds until a retry if some could not be added, else None."""
        self._common = suffixes.of_cluster(self._names.domain, self._views.zones())
        of_views = map(suffixes.of_view, self._views.of_containers())
        wanted = self._suffixes_of_names().union(self._redirects.scope.search_domains(), *of_views)
        return None if self._filter.replace(wanted) else CLEANUP_DELAY
