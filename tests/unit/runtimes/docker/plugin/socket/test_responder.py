"""Who responds to Docker: the daemon while it runs, and the responder after any kind of exit."""

import asyncio
import http.client
import json
import select
import socket
import subprocess
import sys
from collections.abc import AsyncGenerator, Callable, Generator
from pathlib import Path

import pytest
from aiohttp import web

from tulle.errors import UserError
from tulle.runtimes.docker.plugin.socket import responder
from tulle.runtimes.docker.plugin.socket.responder import ACCEPTED, answer
from tulle.runtimes.docker.plugin.socket.socket_lease import Lease, borrow


class Places:
    """Where the two sockets are."""

    def __init__(self, directory: Path) -> None:
        self.plugin = directory / "plugins" / "tulle.sock"
        self.lease = directory / "lease.sock"

    async def borrow(self) -> Lease:
        return await borrow(self.plugin, self.lease)

    def post(self, call: str) -> tuple[int, dict[str, object]]:
        """What Docker gets to hear."""
        connection = http.client.HTTPConnection("localhost", timeout=60)
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(60)
        connection.sock.connect(str(self.plugin))
        try:
            connection.request("POST", f"/{call}", b"{}")
            said = connection.getresponse()
            return said.status, json.loads(said.read())
        finally:
            connection.close()


@pytest.fixture
async def places(tmp_path: Path) -> AsyncGenerator[Places]:
    made = Places(tmp_path)
    yield made
    if made.lease.exists():
        (await made.borrow()).give_back(end=True)


async def test_the_responder_answers_when_the_daemon_has_gone(places: Places) -> None:
    lease = await places.borrow()
    assert lease.listener.getsockname() == str(places.plugin)
    assert places.plugin.stat().st_mode & 0o077 == 0
    lease.give_back(end=False)
    assert places.post("Plugin.Activate") == (200, {"Implements": ["NetworkDriver", "IpamDriver"]})
    assert places.post("NetworkDriver.Leave") == (200, {})
    status, said = places.post("IpamDriver.RequestAddress")
    assert status == 503
    assert "start it with `tulle up`" in str(said["Err"])


async def test_new_requests_wait_for_a_daemon_that_restarts(places: Places) -> None:
    (await places.borrow()).give_back(end=False)
    asking = asyncio.create_task(asyncio.to_thread(places.post, "IpamDriver.RequestAddress"))
    lease = await places.borrow()
    served = web.Application()

    async def answer_it(request: web.Request) -> web.Response:
        return web.json_response({"Address": request.path, "Asked": await request.json()})

    served.router.add_post("/{call}", answer_it)
    runner = web.AppRunner(served)
    await runner.setup()
    await web.SockSite(runner, lease.listener).start()
    assert await asking == (200, {"Address": "/IpamDriver.RequestAddress", "Asked": {}})
    await runner.cleanup()
    lease.give_back(end=False)


StartService = Callable[[], subprocess.Popen[bytes]]


@pytest.fixture
def start_service(tmp_path: Path) -> Generator[StartService]:
    """Holds both sockets as systemd does, and starts responders with them."""
    places = Places(tmp_path)
    places.plugin.parent.mkdir()
    processes: list[subprocess.Popen[bytes]] = []
    with socket.socket(socket.AF_UNIX) as plugin, socket.socket(socket.AF_UNIX) as lease:
        for listener, path in ((plugin, places.plugin), (lease, places.lease)):
            listener.bind(str(path))
            listener.listen()
        inherited = [plugin.fileno(), lease.fileno()]
        command = [sys.executable, "-c", AS_SYSTEMD, *map(str, [*inherited, places.plugin, places.lease])]

        def start() -> subprocess.Popen[bytes]:
            processes.append(subprocess.Popen(command, pass_fds=inherited))
            return processes[-1]

        yield start
    for process in processes:
        process.kill()
        process.wait()


def test_systemd_may_hold_the_sockets(tmp_path: Path, start_service: StartService) -> None:
    """They are there before Docker starts, and stay when the responder ends."""
    places, process = Places(tmp_path), start_service()
    assert places.post("NetworkDriver.Leave") == (200, {})
    borrowed = asyncio.run(places.borrow())
    assert borrowed.listener.getsockname() == str(places.plugin)
    borrowed.give_back(end=True)
    assert process.wait(90) == 0
    assert places.plugin.exists()


async def test_a_restarted_responder_leaves_requests_to_the_daemon(
    tmp_path: Path, start_service: StartService
) -> None:
    """Even to a daemon that is too busy to notice the restart."""
    places, process = Places(tmp_path), start_service()
    lease = await places.borrow()
    for _ in range(2):
        process.kill()
        process.wait()
        process = start_service()
        with socket.socket(socket.AF_UNIX) as docker:
            docker.connect(str(places.plugin))
            docker.sendall(b"POST /NetworkDriver.Leave HTTP/1.0\r\n\r\n")
            assert not select.select([docker], [], [], 1.5)[0]
        exited = asyncio.Event()
        lease.watch(exited.set)
        await asyncio.wait_for(exited.wait(), 60)
        assert not lease.is_valid()
        assert not await lease.renew()
        assert lease.is_valid()
    lease.give_back(end=False)
    assert places.post("NetworkDriver.Leave") == (200, {})


async def test_a_socket_from_systemd_whose_file_was_replaced_is_not_lent(
    tmp_path: Path, start_service: StartService
) -> None:
    places = Places(tmp_path)
    places.plugin.unlink()
    process = start_service()
    former = await places.borrow()
    process.kill()
    process.wait()
    start_service()
    (await places.borrow()).give_back(end=False)
    former.give_back(end=False)
    assert places.post("NetworkDriver.Leave") == (200, {})


def test_a_responder_exits_when_another_has_taken_over(tmp_path: Path, start_service: StartService) -> None:
    places, process = Places(tmp_path), start_service()
    assert places.post("NetworkDriver.Leave") == (200, {})
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(tmp_path / "other"))
        (tmp_path / "other").replace(places.lease)
        assert process.wait(30) == 0


AS_SYSTEMD = f"""
import os, sys
first, second, *places = sys.argv[1:]
kept = [os.dup(int(first)), os.dup(int(second))]
for number, one in enumerate(kept, 3):
    os.dup2(one, number)
    os.set_inheritable(number, True)
os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS="2")
os.execv(sys.executable, [sys.executable, {responder.__file__!r}, *places])
"""


async def test_the_next_daemon_gets_the_same_socket_and_its_callers(places: Places) -> None:
    (await places.borrow()).give_back(end=False)
    inode = places.plugin.stat().st_ino
    lease = await places.borrow()
    assert places.plugin.stat().st_ino == inode
    with socket.socket(socket.AF_UNIX) as caller:
        caller.connect(str(places.plugin))
        lease.listener.settimeout(60)
        accepted, _ = lease.listener.accept()
        accepted.close()
    lease.give_back(end=False)


async def test_daemons_that_follow_each_other_immediately(places: Places) -> None:
    for _ in range(50):
        (await places.borrow()).give_back(end=False)
    assert places.post("NetworkDriver.Leave") == (200, {})


async def test_a_socket_that_somebody_removed_is_recreated(places: Places) -> None:
    (await places.borrow()).give_back(end=False)
    places.plugin.unlink()
    lease = await places.borrow()
    assert places.plugin.exists()
    lease.give_back(end=False)
    assert places.post("NetworkDriver.Leave") == (200, {})


async def test_a_daemon_is_told_why_there_is_no_socket_and_may_try_again(places: Places) -> None:
    (await places.borrow()).give_back(end=False)
    places.plugin.unlink()
    places.plugin.parent.rmdir()
    places.plugin.parent.write_text("")
    with pytest.raises(UserError, match="File exists"):
        await places.borrow()
    places.plugin.parent.unlink()
    (await places.borrow()).give_back(end=False)
    assert places.post("NetworkDriver.Leave") == (200, {})


async def test_removed_sockets_are_recreated_while_no_daemon_runs(places: Places) -> None:
    (await places.borrow()).give_back(end=False)
    for path in (places.plugin, places.lease):
        path.unlink()
    async with asyncio.timeout(90):
        while not (places.plugin.exists() and places.lease.exists()):  # noqa: ASYNC110 - another process
            await asyncio.sleep(0.05)
    assert places.post("NetworkDriver.Leave") == (200, {})


async def test_the_socket_of_a_dead_process_is_replaced(places: Places) -> None:
    places.plugin.parent.mkdir()
    for path in (places.plugin, places.lease):
        with socket.socket(socket.AF_UNIX) as dead:
            dead.bind(str(path))
    (await places.borrow()).give_back(end=False)
    assert places.post("NetworkDriver.Leave") == (200, {})


async def test_two_daemons_do_not_share_a_socket(places: Places) -> None:
    lease = await places.borrow()
    with pytest.raises(UserError, match="another daemon serves"):
        await places.borrow()
    lease.give_back(end=False)


async def test_the_responder_removes_its_files_after_the_final_release(places: Places) -> None:
    (await places.borrow()).give_back(end=True)
    async with asyncio.timeout(90):
        while places.lease.exists():  # noqa: ASYNC110 - the responder is another process
            await asyncio.sleep(0.01)
    assert not places.plugin.exists()


async def test_an_unusable_socket_path(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(UserError, match="is not available"):
        await borrow(tmp_path / "file" / "tulle.sock", tmp_path / "lease.sock")


def test_the_responder_accepts_only_release_calls() -> None:
    assert all(answer(call) == (200, {}) for call in ACCEPTED)
    assert answer("NetworkDriver.CreateEndpoint")[0] == 503
    assert answer("")[0] == 503


@pytest.mark.parametrize(("first", "second"), [("tulle", "weave"), ("weave", "tulle")])
async def test_the_driver_has_both_names_whichever_the_responder_has_bound(
    places: Places, first: str, second: str
) -> None:
    """systemd binds tulle.sock, and a responder of `weave launch` binds weave.sock."""
    (await borrow(places.plugin.with_stem(first), places.lease)).give_back(end=False)
    lease = await borrow(places.plugin.with_stem("weave"), places.lease)
    assert lease.is_valid()
    places.plugin.with_stem(second).unlink()
    assert not lease.is_valid()
    assert not await lease.renew()
    assert places.plugin.samefile(places.plugin.with_stem("weave"))
    lease.give_back(end=True)
    assert not places.plugin.with_stem(second).is_symlink()
    while places.lease.exists():  # noqa: ASYNC110
        await asyncio.sleep(0.01)
