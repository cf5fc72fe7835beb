"""Keeps the host's own addresses on the container network (``tulle daemon expose``) consistent.

Such an address is on the bridge, in IPAM, in the state file, and maybe in DNS. It is released only after the
bridge has lost it, so that no container gets it while the host still has it.

A new address is *provisional* until its request has succeeded and calls ``confirm``. A provisional address
lasts only while some request wants it. Any other address of the bridge lasts until ``withdraw``, even if
another process has added it.
"""

from collections.abc import Callable, Iterable, Sequence
from ipaddress import IPv4Interface

from tulle.core.dns.names import Names
from tulle.core.ipam.addresses import Addresses
from tulle.errors import UserError
from tulle.events import Save
from tulle.host.concurrency import failures
from tulle.host.containers.expose import Exposure
from tulle.host.firewall.ruleset import Exposed
from tulle.host.state.store import Record
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.problems import Code

KIND = "exposed"
"""The kind of the stored records. The key is an address, such as "10.32.0.1/12". The value is b"1" with
masquerading or b"0" without. ``_NO_FORWARD`` follows unless the host forwards other machines' connections."""
_NO_FORWARD = b" no-forward"


def _encode(exposed: Exposed) -> bytes:
    return (b"1" if exposed.masquerade else b"0") + (b"" if exposed.forward else _NO_FORWARD)


def _decode(address: IPv4Interface, value: bytes) -> Exposed:
    return Exposed(address, masquerade=not value.startswith(b"0"), forward=not value.endswith(_NO_FORWARD))


class HostAddresses:
    """The caller must not run two changes concurrently. They raise UserError and OSError."""

    def __init__(
        self,
        addresses: Addresses,
        names: Names,
        exposure: Exposure,
        keep: Callable[[Save], None],
        is_requested: Callable[[IPv4Interface], bool],
    ) -> None:
        """``exposure`` changes the bridge and the firewall. ``keep`` queues a record for the disk.

        ``is_requested`` returns whether a request in progress wants an address.
        """
        self._addresses, self._names, self._exposure = addresses, names, exposure
        self._keep, self._is_requested = keep, is_requested
        self._provisional: set[IPv4Interface] = set()

    async def on_bridge(self) -> list[IPv4Interface]:
        return [exposed.address for exposed in await self._exposure.exposed()]

    async def adopt(self, records: Sequence[Record], survives_reboot: bool) -> None:
        """Take over the addresses that a previous daemon gave to the host, and restore missing ones.

        After a reboot, the addresses are released instead, unless ``survives_reboot``.
        """
        stored = {IPv4Interface(key): value for kind, key, value in records if kind == KIND}
        on_bridge = await self.on_bridge()
        has_ipam = self._addresses.default_subnet is not None
        held = self._addresses.held_by(EXPOSED_HOST) if has_ipam else list(stored)
        for interface in held:
            if interface in on_bridge:
                continue
            has_rebooted = not self._exposure.adopted  # no bridge of a previous daemon was found
            if survives_reboot or not has_rebooted:
                exposed = _decode(interface, stored.get(interface, b"1"))
                await self._exposure.expose(interface, exposed.masquerade, exposed.forward)
            else:
                self._release(interface)
        for interface in on_bridge:
            if interface not in held and has_ipam:
                self._addresses.claim_later(EXPOSED_HOST, interface)

    async def add(self, wanted: Sequence[Exposed], keep_settings: bool) -> None:
        """Add allocated addresses to the bridge. ``keep_settings``: leave confirmed addresses as they are."""
        on_bridge = await self.on_bridge()
        held = {address.ip for address in self._addresses.held_by(EXPOSED_HOST)}
        released = [exposed.address for exposed in wanted if exposed.address.ip not in held]
        has_ipam = self._addresses.default_subnet is not None
        if released and has_ipam:  # a concurrent ``hide`` has released an address since its allocation
            raise UserError(f"{released[0]} was hidden at the same time; repeat this command", 409)
        for exposed in wanted:
            if exposed.address not in on_bridge:
                self._provisional.add(exposed.address)
            if exposed.address in self._provisional or not keep_settings:
                await self._exposure.expose(exposed.address, exposed.masquerade, exposed.forward)
                self._keep(Save(KIND, str(exposed.address), _encode(exposed)))

    def confirm(self, interfaces: Iterable[IPv4Interface]) -> None:
        """Make these addresses permanent. Unlike the other methods, this may be called during a change."""
        self._provisional.difference_update(interfaces)

    async def reconcile_bridge(self) -> None:
        """Withdraw the provisional addresses that no request wants. Errors are reported in `tulle status`."""
        for interface in sorted(self._provisional):  # requests can confirm some while this waits
            try:
                if interface in self._provisional and not self._is_requested(interface):
                    await self.withdraw(interface)
            except (UserError, OSError) as error:
                effect = f"{interface} remains an address of this host"
                remedy = f"run `tulle daemon hide {interface}`"
                failures.report(interface, Code.REPAIR_FAILED, effect, error, remedy)

    async def reconcile(self) -> None:
        """``reconcile_bridge``, and release the allocated addresses that nothing uses or wants."""
        await self.reconcile_bridge()
        on_bridge = await self.on_bridge()
        for address in self._addresses.held_by(EXPOSED_HOST):
            if address not in on_bridge and not self._is_requested(address):
                self._release(address)

    async def withdraw(self, interface: IPv4Interface) -> None:
        """Remove an address from the bridge, and then release it."""
        try:
            await self._exposure.hide(interface)
        except UserError, OSError:
            if interface in await self.on_bridge():  # otherwise it is gone despite the error, so release it
                raise
        self._release(interface)

    def _release(self, interface: IPv4Interface) -> None:
        self._keep(Save(KIND, str(interface), None))
        self._provisional.discard(interface)
        failures.resolved(interface)
        self._names.address_gone(EXPOSED_HOST, interface.ip)
        self._addresses.release(EXPOSED_HOST, interface.ip)
