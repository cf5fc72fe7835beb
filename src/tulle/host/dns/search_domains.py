"""Finds containers whose names programs ask for with a search domain.

Containers often have the search domains of their host in resolv.conf. The C library then asks for ``db`` as
``db.corp.example`` first, and a DNS server outside may have a machine with this name.
"""

import asyncio
import logging
import os
import time

from tulle.errors import UserError
from tulle.host.containers import naming
from tulle.host.dns import resolv_conf
from tulle.host.dns.redirects import Locate
from tulle.host.dns.udp import Address, address_of
from tulle.host.probes.processes import processes_in
from tulle.host.threads import run_in_new_thread
from tulle.names.hostname import wire_form
from tulle.names.resolver import Answers
from tulle.networks.endpoints import Container

log = logging.getLogger(__name__)

_KEPT_FOR = 10.0
"""Seconds for which the search domains of a container are remembered. Engines can change its files."""
_MAX_KEPT = 1024

Domains = dict[bytes, int]
"""The search domains in wire form. Names with fewer dots than the number are completed with them first."""


class SearchDomains:
    """``locate`` finds the container with an address."""

    def __init__(self, locate: Locate) -> None:
        self._locate = locate
        self._known: dict[Container, tuple[float, asyncio.Future[Domains]]] = {}
        """When they were read, and the result. Queries of the same moment share it."""

    async def answer(self, answers: Answers, query: bytes, client: Address, tcp: bool) -> bytes | None:
        """The answer for a name of ours that a program of this client has completed; None if it has not."""
        found = answers.answer_searched(query, address_of(client).packed, tcp)
        member = self._locate(address_of(client)) if found else None
        if member is None:
            return None
        try:
            domains = await self._domains_of(member.container)
        except OSError as error:  # this host has no free thread
            log.debug("the search domains of %s are not known: %s", member.container.shown, error)
            return None
        return next(
            (searched.reply for searched in found if searched.dots < domains.get(searched.domain, 0)), None
        )

    async def _domains_of(self, container: Container) -> Domains:
        now = time.monotonic()
        read_at, reading = self._known.get(container, (0.0, None))
        if reading is None or now - read_at >= _KEPT_FOR:
            if len(self._known) >= _MAX_KEPT:
                self._known.clear()
            reading = run_in_new_thread(lambda: _read(container))
            self._known[container] = now, reading
        return await asyncio.shield(reading)


def _read(container: Container) -> Domains:
    """The search domains of all programs in the container's network namespace, as they can differ."""
    domains: Domains = {}
    try:
        processes = [*processes_in(os.stat(naming.parse_reference(container.reference)))]
    except (OSError, UserError):  # it has ended
        return {}
    seen: set[int] = set()
    for process in processes:
        try:
            mounts = os.stat(process / "ns/mnt").st_ino
            if mounts in seen:
                continue
            seen.add(mounts)
            file = process / "root/etc/resolv.conf"
            # A link in a container's own file system could lead to any file of this host.
            is_own_root = os.path.samefile(process / "root", "/")
            found = resolv_conf.read(file, 0 if is_own_root else os.O_NOFOLLOW)
        except OSError:
            continue
        for domain in found.search:
            wire = _wire_form(domain)
            domains[wire] = max(found.ndots, domains.get(wire, 0))
    return domains


def _wire_form(domain: str) -> bytes:
    """Users can write anything into such a file."""
    try:
        return wire_form(f"{domain.rstrip('.')}.")
    except ValueError:
        return b""
