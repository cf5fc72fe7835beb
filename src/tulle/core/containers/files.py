"""Writes resolv.conf and hosts files for named network namespaces.

``ip netns exec NAME`` mounts the files of ``/etc/netns/NAME`` over the files in ``/etc``.
"""

import logging
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

from tulle.core.dns.schema import DnsService
from tulle.core.requests import AttachRequest
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.dns import resolv_conf
from tulle.host.dns.resolv_conf import NETNS_DIRECTORY, ResolvConfFile
from tulle.host.state.atomic_files import overwrite_file, replace_file
from tulle.host.system.paths import path_exists
from tulle.networks.container_reference import namespace_name
from tulle.problems import Code

log = logging.getLogger(__name__)

_WORK = "files in /etc/netns"
_HOSTS_MARK = "# Written by tulle, and removed by it when this namespace is detached.\n"


class ContainerFiles:
    """Writes and removes the files of named namespaces; other containers have none."""

    def __init__(self, dns: DnsService | None, host_conf: str) -> None:
        self._dns = dns
        self._host_conf = ResolvConfFile(Path(host_conf))

    def write(self, request: AttachRequest, addresses: Sequence[IPv4Interface]) -> None:
        """Write the files that the request asks for. Errors are only reported."""
        name = namespace_name(request.container.id)
        if name is None:
            return
        try:
            if self._dns is not None and not request.without_dns:
                self._write_resolv_conf(name, self._dns)
            if request.rewrite_hosts or request.extra_hosts:
                names = self._host_names(request.hostname or name)
                own = [(names, address.ip) for address in addresses if request.rewrite_hosts]
                _write_hosts(name, [*own, *request.extra_hosts])
        except (OSError, UserError) as error:
            _report(request.container.id, error)
        else:
            failures.resolved(_WORK, of=request.container.id)

    def search_domains(self) -> list[str]:
        """For runtimes that write resolv.conf themselves: the cluster's domain, then the host's domains."""
        if self._dns is None:
            return []
        return resolv_conf.search_domains(self._dns.domain, self._host_conf.current())

    def update(self, container_id: str) -> None:
        """Correct a resolv.conf that a previous daemon wrote, if the resolver moved or is now off."""
        name = namespace_name(container_id)
        if name is None or not resolv_conf.is_ours(name):
            return
        try:
            if self._dns is None:
                resolv_conf.remove_for_namespace(name)
            else:
                self._write_resolv_conf(name, self._dns)
        except (OSError, UserError) as error:
            _report(container_id, error)

    def readdress(self, container_id: str, former: IPv4Address, new: IPv4Address) -> None:
        """Replace an address of a container in its hosts file. Raises OSError."""
        name = namespace_name(container_id)
        if name is None:
            return
        hosts = NETNS_DIRECTORY / name / "hosts"
        if _is_ours(hosts):
            overwrite_file(hosts, hosts.read_text().replace(f"\n{former}\t", f"\n{new}\t").encode())

    def namespace_using_dns(self, container_id: str) -> str | None:
        """The name of a namespace whose resolv.conf lists our DNS server; None for other containers."""
        name = namespace_name(container_id)
        return name if name is not None and resolv_conf.is_ours(name) else None

    def remove(self, container_id: str) -> None:
        name = namespace_name(container_id)
        if name is None:
            return
        try:
            hosts = NETNS_DIRECTORY / name / "hosts"
            had_hosts = _is_ours(hosts)
            if had_hosts:
                hosts.unlink()
            had_resolv_conf = resolv_conf.remove_for_namespace(name)
            # Together with a resolv.conf, ``remove_for_namespace`` has already removed an empty directory.
            if had_hosts and not had_resolv_conf and not any(hosts.parent.iterdir()):
                hosts.parent.rmdir()
        except (OSError, UserError) as error:
            log.warning("%s: the files for its names could not be removed: %s", container_id, error)

    def _host_names(self, hostname: str) -> str:
        """The container's own names for its hosts file: the full name, and the name without our domain."""
        short = hostname.rstrip(".")
        if self._dns is None:
            return short
        domain = self._dns.domain.rstrip(".")
        full = short if short.lower().endswith(f".{domain}") else f"{short}.{domain}"
        without_domain = full[: -len(f".{domain}")]
        return f"{full} {without_domain}"

    def _write_resolv_conf(self, name: str, dns: DnsService) -> None:
        text = resolv_conf.for_container(str(dns.address), dns.domain, self._host_conf.current())
        if not resolv_conf.write_for_namespace(name, text):
            log.warning("/etc/netns/%s/resolv.conf was not written by tulle; it stays as it is", name)


def _report(container_id: str, error: Exception) -> None:
    effect = f"the resolv.conf or hosts file of {container_id} could not be written"
    remedy = "remove the cause, and attach it again"
    failures.report(_WORK, Code.SETTING_UNAPPLIED, effect, error, remedy, of=container_id)


def _write_hosts(name: str, entries: Iterable[tuple[str, IPv4Address]]) -> None:
    path = NETNS_DIRECTORY / name / "hosts"
    # An empty file may be replaced: it has nothing to keep, and tulle may have left it on a full disk.
    if path_exists(path) and path.stat().st_size and not _is_ours(path):
        raise UserError(f"{path} was not written by tulle, so it stays as it is")
    path.parent.mkdir(parents=True, exist_ok=True)
    lines = ["127.0.0.1\tlocalhost", "::1\tlocalhost", *(f"{ip}\t{host}" for host, ip in entries)]
    data = (_HOSTS_MARK + "\n".join(lines) + "\n").encode()
    if path_exists(path):
        overwrite_file(path, data)  # in place, because running processes have mounted it
    else:
        replace_file(path, data, 0o644, sync=False)


def _is_ours(hosts: Path) -> bool:
    """Whether tulle has written this hosts file. It is read as bytes: a user's file can have any encoding."""
    return path_exists(hosts) and hosts.read_bytes().startswith(_HOSTS_MARK.encode())
