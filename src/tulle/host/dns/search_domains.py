"""Distinguishes a container's short name from the full name of an external machine.

With ``search corp.example`` in its resolv.conf, an application that looks up ``db`` asks for
``db.corp.example``, exactly like an application that means that machine. If tulle controls the container's
search domains, it avoids this by putting its own domain first. For other containers, the rule is:

- A query under the second or a later search domain is forwarded. If it were for a container's short name, the
  application would already have got its answer under the first search domain.
- Under the first search domain, the machine wins if the upstream server has a record for exactly this name.
  Otherwise the container wins. A wildcard record is ignored, because it would hide all containers.

Names and domains of the type ``bytes`` are in DNS wire format: each label follows its length.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import Awaitable, Callable
from functools import partial

import dns.exception
import dns.message
import dns.name
import dns.rcode

from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.dns.container_resolvers import Domains, read_search_domains
from tulle.host.dns.redirects import Redirects
from tulle.host.dns.udp import Address, address_of
from tulle.names.question import parse
from tulle.names.resolver import Answers
from tulle.networks.endpoints import Container

log = logging.getLogger(__name__)

UPSTREAM_TIMEOUT = 1.5
"""Seconds until the container wins over a silent upstream server. Some clients retry after 2.5 seconds."""
_KEPT_FOR = 10.0
"""Seconds for which search domains and upstream lookups are cached. Engines can change resolv.conf."""
_MAX_KEPT = 1024

AskUpstream = Callable[[bytes], Awaitable[bytes]]
"""Returns the reply of the server that the client may ask. Raises OSError and EOFError."""

type _Cache[Key, Value] = dict[Key, tuple[float, asyncio.Future[Value]]]
"""When each lookup began, and its result, which concurrent queries share."""


class SearchDomains:
    """Applies the rule above to the queries from the containers of ``redirects``."""

    def __init__(self, redirects: Redirects) -> None:
        self._locate = redirects.locate  # finds the endpoint with an IP address
        self._scope = redirects.scope  # what the redirection of queries has read from each container's files
        self._domains: _Cache[Container, Domains] = {}
        self._is_machine: _Cache[tuple[Container, bytes], bool] = {}
        """By container and name: whether an external machine has the name. It is cached so that the A and
        AAAA queries for a name get the same decision.
        """

    async def answer(
        self, answers: Answers, query: bytes, client: Address, tcp: bool, ask: AskUpstream
    ) -> bytes | None:
        """tulle's answer if the query is a container's name plus the client's first search domain, and no
        external machine has that name. Otherwise None, and the caller forwards the query.
        """
        # Each split of the name into a container's name and a domain, with the reply for that container.
        splits = answers.answer_searched(query, address_of(client).packed, tcp)
        endpoint = self._locate(address_of(client)) if splits else None
        if endpoint is None:
            return None
        container = endpoint.container
        try:
            domains = await _cached(self._domains, container, partial(self._read_domains, container))
        except OSError as error:  # this host has no free thread
            log.debug("the search domains of %s are not known: %s", container.shown, error)
            return None
        for split in splits:
            # Applications first append a search domain to a name with fewer than ``ndots`` dots. ``domains``
            # has only first search domains, so the 0 rules all other domains out.
            ndots = domains.get(split.domain, 0)
            if split.dots < ndots:
                name = parse(query).name
                look_up = partial(_has_own_record, name, split.domain, ask)
                is_machine = await _cached(self._is_machine, (container, name), look_up)
                return None if is_machine else split.reply
        return None

    async def _read_domains(self, container: Container) -> Domains:
        """Read a container's search domains. If one is new, the redirection reads the container's files
        again.

        Its eBPF filter must know each search domain. Otherwise it treats the names under that domain as
        external, and the next query skips the daemon.
        """
        domains = await run_in_new_thread(lambda: read_search_domains(container.reference))
        scope = self._scope.of(container)
        if scope is not None and domains.keys() - scope.search:
            await self._scope.reread(container)
        return domains


async def _cached[Key, Value](
    cache: _Cache[Key, Value], key: Key, look_up: Callable[[], Awaitable[Value]]
) -> Value:
    now = time.monotonic()
    began, result = cache.get(key, (0.0, None))
    if result is None or now - began >= _KEPT_FOR:
        if len(cache) >= _MAX_KEPT:
            cache.clear()
        result = asyncio.ensure_future(look_up())
        cache[key] = now, result
    return await asyncio.shield(result)  # a cancelled query must not cancel the lookup for the others


async def _has_own_record(name: bytes, domain: bytes, ask: AskUpstream) -> bool:
    """Whether the upstream server has a record for this name that is not a wildcard record.

    A wildcard is recognized by a lookup of a random name in ``domain``, which then gets the same records.
    """
    label = secrets.token_hex(8).encode()
    random_name = bytes([len(label)]) + label + domain
    records = await _records(name, ask)
    return bool(records) and records != await _records(random_name, ask)


async def _records(name: bytes, ask: AskUpstream) -> set[str]:
    """The IPv4 addresses and aliases of a name, or else its IPv6 addresses. Empty without a reply."""
    try:
        async with asyncio.timeout(UPSTREAM_TIMEOUT):
            for record_type in ("A", "AAAA"):
                query = dns.message.make_query(dns.name.from_wire(name, 0)[0], record_type)
                reply = dns.message.from_wire(await ask(query.to_wire()))
                if reply.answer or reply.rcode() != dns.rcode.NOERROR:
                    break
    except (OSError, EOFError, dns.exception.DNSException) as error:  # includes TimeoutError
        log.debug("the upstream DNS server gave no answer under a search domain: %r", error)
        return set()
    return {record.to_text() for records in reply.answer for record in records}
