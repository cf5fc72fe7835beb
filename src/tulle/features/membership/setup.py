"""Reports a host that was upgraded before anybody had set it up.

0.15 started without credentials after ``systemctl enable --now tulle``, and stored the marker ``NOT_SET_UP``.
A host with that marker still starts, and works as in any unauthenticated cluster. But it opens other
firewalls only to private addresses, and asks for encryption. Credentials, ``--unauthenticated`` and
``host connect`` remove the marker. A host that connects does not.
"""

import logging
from ipaddress import ip_address

from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.events import Save
from tulle.host.state.store import Record
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)

NOT_SET_UP = Record("daemon", "not-set-up", b"1")
SET_UP = Save(NOT_SET_UP.kind, NOT_SET_UP.key, None)

_ENCRYPT_OR_JOIN = (
    "run `tulle cluster encrypt`, or the `tulle join` command that `tulle host invite` prints on another host"
)
_ENCRYPT_OR_LEAVE = (
    "if you know all hosts in `tulle host ls`, run `tulle cluster encrypt`; otherwise run `tulle cluster"
    " leave`, and then `tulle init` or `tulle join`"
)


class Setup(Feature):
    """The ``Feature`` that reports such a host in ``status``, more urgently if the internet can join it."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._is_pending = NOT_SET_UP in core.records

    async def start(self) -> None:
        for problem in self.problems():
            log.warning("%s", problem)

    async def finish(self) -> None:
        """A user has chosen the unauthenticated cluster. Raises StorageError and UserError."""
        if self._is_pending:
            await self._core.disk.commit([SET_UP])
            await self._core.kernel.firewall.open_to_public()
            self._is_pending = False

    def problems(self) -> list[Problem]:
        if not self._is_pending:
            return []
        node = self._core.runner.node
        others = [host for host in node.hosts.all() if host.id != node.hosts.me]
        addresses = [host.address[0] for host in others if host.address]
        if public := [ip for ip in addresses if ip_address(ip.partition("%")[0]).is_global]:
            facts = f"a machine at the public address {public[0]} has joined without credentials"
        elif own := node.mesh.public_address():
            facts = f"any machine that reaches its public address {own} can join"
        elif others:  # an unauthenticated cluster on a private network
            return []
        else:
            return [
                Problem(Code.NOT_SET_UP, "this host is not set up, and is unauthenticated", _ENCRYPT_OR_JOIN)
            ]
        remedy = _ENCRYPT_OR_LEAVE if others else _ENCRYPT_OR_JOIN
        return [Problem(Code.OPEN_TO_ANYBODY, f"this host is not set up, and {facts}", remedy)]
