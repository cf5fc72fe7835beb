"""The plugin executable that engines start, when the daemon behind its socket misbehaves."""

import contextlib
import socketserver
import threading
from collections.abc import Callable, Iterator

import pytest

from lab import Lab
from lab.plugin_host import PluginHost

LARGEST = 256 * 1024
OK = b"HTTP/1.0 200 OK\r\n\r\n"
ADD = {"CONTAINERID": "a", "NETNS": "/run/netns/a", "IFNAME": "eth0"}

Answering = Callable[[bytes], None]


@pytest.fixture
def host(lab: Lab) -> PluginHost:
    """A host whose plugins were installed by a daemon that has exited."""
    made = lab.host(kind=PluginHost)
    made.launch()
    made.stop()
    return made


@pytest.fixture
def answer(host: PluginHost) -> Iterator[Answering]:
    """Serve the daemon's socket, and answer each request with these bytes; empty: never."""
    said, ending = [b""], threading.Event()

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            while (line := self.rfile.readline()) != b"\r\n":
                if line.startswith(b"Content-Length: "):
                    size = int(line.split()[1])
            self.rfile.read(size)
            with contextlib.suppress(ConnectionError):  # the plugin reads no more than it accepts
                self.wfile.write(said[0])
            if not said[0]:
                ending.wait()

    with socketserver.ThreadingUnixStreamServer(str(host.socket_path), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield lambda text: said.__setitem__(0, text)
        ending.set()
        server.shutdown()


def test_responses_that_are_not_json_are_an_error(host: PluginHost, answer: Answering) -> None:
    for said in (
        b"nonsense",
        b"HTTP/1.",
        b"HTTP/1.0 500 Internal Server Error\r\n\r\n",
        OK + b'{"cniVersion": "1.0.0", "interfa',
        OK + b"{" + b" " * LARGEST * 2 + b"}",
    ):
        answer(said)
        failed = host.cni_error("DEL", "{}", **ADD)
        assert (failed["code"], "unexpected answer" in failed["msg"]) == (11, True)
    answer(b'HTTP/1.0 507 Full\r\n\r\nno room in "C:\\data"\n')
    assert host.cni_error("ADD", "{}", **ADD)["msg"] == 'no room in "C:\\data"'


def test_a_daemon_that_never_responds_times_out(host: PluginHost, answer: Answering) -> None:
    answer(b"")
    assert "in time" in host.cni_error("ADD", "{}", **ADD)["msg"]


def test_input_of_any_size_up_to_a_limit(lab: Lab) -> None:
    """A runtime with a thousand containers names all of them to GC."""
    host = lab.host(kind=PluginHost)
    host.launch()
    box = host.container("box")
    plugin = {**host.network()["plugins"][0], "cniVersion": "1.1.0", "name": "tulle"}
    place = {"CONTAINERID": "box", "NETNS": f"/run/netns/{box.name}", "IFNAME": "eth0"}
    host.cni("ADD", plugin, **place)
    valid = [{"containerID": f"{number:064x}", "ifname": "eth0"} for number in range(2000)]
    valid.append({"containerID": "box", "ifname": "eth0"})
    host.cni("GC", {**plugin, "cni.dev/valid-attachments": valid})
    assert len(box.addresses()) == 1
    failed = host.cni_error("GC", {**plugin, "cni.dev/valid-attachments": valid * 2})
    assert "at most 256 KB" in failed["msg"]
    assert len(box.addresses()) == 1
