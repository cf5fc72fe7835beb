"""The data path in user space, on a real bridge."""

import asyncio
import socket

from lab.namespace import Namespace
from netns.support import Run, link
from tulle.datapath.tables import ShortId, Tables, sleeve_hop
from tulle.host.containers.bridge import Bridge
from tulle.host.reconcile.objects import restore
from tulle.host.sleeve.event_loop import DirectLoop, add_reader
from tulle.host.sleeve.vnet_header import plain_prefix
from tulle.host.userspace.path import UserSpacePath


def test_the_tap_device_is_restored(host: Namespace, run: Run, bridge: Bridge) -> None:
    """After somebody set it down, renamed it and took it off the bridge."""

    async def scenario() -> None:
        path = await UserSpacePath.ensure(bridge.name, 1376, "no eBPF")
        host.ip("link set tulle-tap nomaster down", "link set tulle-tap name other")
        assert path.missing() == []
        await asyncio.to_thread(restore, path.describe())
        seen = link(host, "tulle-tap")
        assert seen["master"] == "tulle"
        assert "UP" in seen["flags"]
        path.close()
        assert path.missing() == ["tulle-tap"]

    run(scenario())


def test_a_relayed_frame_does_not_wait_for_the_next_timer(host: Namespace, bridge: Bridge) -> None:
    """The sleeve delivers frames while the daemon's event loop is waiting."""
    frame = plain_prefix(dst=3, src=2, via=2) + bytes.fromhex("020000000003 020000000002 0800") + bytes(50)

    async def scenario(sender: socket.socket, receiver: socket.socket) -> None:
        path = await UserSpacePath.ensure(bridge.name, 1376, "no eBPF")
        path.apply(Tables(ShortId(1), routes={ShortId(3): sleeve_hop(ShortId(3))}))
        await asyncio.sleep(0.1)  # the threads of ``ensure`` wake the loop, too
        relayed = asyncio.Event()
        path.tap.on_data(lambda _: relayed.set())
        add_reader(receiver.fileno(), lambda: bool(path.tap.write_all([receiver.recv(200)])))
        sender.send(frame)
        try:
            async with asyncio.timeout(10):
                await relayed.wait()
        finally:
            path.close()

    def in_the_daemons_loop() -> None:
        sender, receiver = socket.socketpair(type=socket.SOCK_DGRAM)
        with sender, receiver, asyncio.Runner(loop_factory=DirectLoop) as runner:
            runner.run(scenario(sender, receiver))

    host.inside(in_the_daemons_loop)
