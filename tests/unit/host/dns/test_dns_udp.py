import socket
from typing import Any

import dns.message
import pytest

from host.dns.fake_dns import asking, resolver
from tulle.host.dns.udp import QUERIES_PER_TURN, Address, Send, UdpPort


async def test_answers_are_sent_and_the_rest_is_handed_on() -> None:
    handed: list[tuple[bytes, Send, Address]] = []
    bound = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    bound.bind(("127.0.0.1", 0))
    target = bound.getsockname()
    port = UdpPort(bound, resolver(), lambda *each: handed.append(each))
    port.start()
    foreign = dns.message.make_query("www.example.org.", "A").to_wire()
    async with asking() as (transport, client):
        for query in (b"junk", foreign, dns.message.make_query("db.", "A").to_wire()):
            transport.sendto(query, target)
        answer, _ = await client.replies.get()
        assert dns.message.from_wire(answer).answer
        ((query, send, client_address),) = handed
        assert (query, client_address) == (foreign, transport.get_extra_info("sockname"))
        send(b"late")
        assert await client.replies.get() == (b"late", target)
    assert port.queries == 3
    port.close()


@pytest.mark.parametrize(
    ("listen", "asked"), [("127.0.0.2", "127.0.0.2"), ("0.0.0.0", "127.0.0.3"), ("::", "::1")]
)
def test_replies_come_from_the_address_that_was_asked(listen: str, asked: str) -> None:
    family, handed = socket.AF_INET6 if ":" in listen else socket.AF_INET, []
    with (
        socket.socket(family, socket.SOCK_DGRAM) as bound,
        socket.socket(family, socket.SOCK_DGRAM) as client,
    ):
        bound.bind((listen, 0))
        port = UdpPort(bound, resolver(), lambda _query, send, _client: handed.append(send))
        client.settimeout(5)
        client.connect((asked, bound.getsockname()[1]))  # replies from any other address are not let through
        for name in ("db.", "www.example.org."):
            client.send(dns.message.make_query(name, "A").to_wire())
        port._answer()
        assert dns.message.from_wire(client.recv(512)).answer
        handed[0](b"x" * 70_000)  # cannot be sent
        handed[0](b"late")
        assert client.recv(512) == b"late"


def test_a_flood_leaves_time_for_other_work() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as bound, socket.socket(type=socket.SOCK_DGRAM) as client:
        bound.bind(("127.0.0.1", 0))
        port = UdpPort(bound, resolver(), lambda *_: None)
        for _ in range(QUERIES_PER_TURN + 3):
            client.sendto(b"junk", bound.getsockname())
        port._answer()
        assert port.queries == QUERIES_PER_TURN


async def test_an_error_of_receiving_ends_nothing() -> None:
    failures = [OSError("down")]

    class FailingOnce(socket.socket):
        def recvmsg(self, *arguments: Any) -> Any:
            if failures:
                raise failures.pop()
            return super().recvmsg(*arguments)

    bound = FailingOnce(socket.AF_INET, socket.SOCK_DGRAM)
    bound.bind(("127.0.0.1", 0))
    port = UdpPort(bound, resolver(), lambda *_: None)
    port.start()
    async with asking() as (transport, client):
        transport.sendto(dns.message.make_query("db.", "A").to_wire(), bound.getsockname())
        assert dns.message.from_wire((await client.replies.get())[0]).answer
    port.close()


def test_the_buffer_is_enlarged_as_far_as_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    class Unprivileged(socket.socket):
        def setsockopt(self, level: int, option: int, value: int) -> None:  # type: ignore[override]
            if option == 33:
                raise PermissionError
            super().setsockopt(level, option, value)

    bound = Unprivileged(socket.AF_INET, socket.SOCK_DGRAM)
    bound.bind(("127.0.0.1", 0))
    before = bound.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
    UdpPort(bound, resolver(), lambda *_: None)
    assert bound.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) >= before
    bound.close()
