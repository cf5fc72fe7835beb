"""The proxy's TLS: client certificates, and half-closed streams."""

import asyncio
import ipaddress
import shutil
import socket
import ssl
from collections.abc import AsyncGenerator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from lab.certificates import make_certificates
from runtimes.docker.dockerd_process import dockerd_process
from runtimes.docker.raw_engine import Exchange, Proxied, proxied
from testlib.free_port import free_port
from tulle.api.listen import TcpAddress
from tulle.config.proxy_options import ProxyOptions
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.sockets.streams import PlainStream, Stream, TlsStream, copy
from tulle.problems import Code
from tulle.runtimes.docker.proxy import tls
from tulle.runtimes.docker.proxy.tls import server_context

LOCAL = ipaddress.IPv4Address("127.0.0.1")


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("tls")
    make_certificates(directory, LOCAL)
    return directory


def client_context(certificates: Path, shown: str | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=str(certificates / "ca.pem"))
    if shown is not None:
        context.load_cert_chain(certificates / f"{shown}.pem", certificates / f"{shown}-key.pem")
    return context


@pytest.fixture(params=["tlsverify", "tls"])
async def proxy(
    request: pytest.FixtureRequest, tmp_path: Path, certificates: Path
) -> AsyncGenerator[tuple[Proxied, int]]:
    """A proxy that takes only clients with a certificate, and its port."""
    port = free_port()
    async with proxied(
        tmp_path,
        proxy_listen=(TcpAddress(LOCAL, port),),
        tlscacert=str(certificates / "ca.pem"),
        tlscert=str(certificates / "server.pem"),
        tlskey=str(certificates / "server-key.pem"),
        **{request.param: True},
    ) as made:
        yield made, port


async def dialled(port: int, context: ssl.SSLContext) -> TlsStream:
    connection = socket.socket()
    connection.setblocking(False)
    await asyncio.get_running_loop().sock_connect(connection, ("127.0.0.1", port))
    stream = TlsStream(PlainStream(connection), context, "127.0.0.1")
    try:
        await stream.handshake()
    except BaseException:
        stream.close()
        raise
    return stream


async def everything(stream: Stream) -> bytes:
    got = b""
    while data := await stream.receive():
        got += data
    return got


async def test_input_ends_before_output(proxy: tuple[Proxied, int], certificates: Path) -> None:
    made, port = proxy
    block = bytes(range(256)) * 4000

    async def echo(exchange: Exchange) -> None:
        await exchange.say(b"HTTP/1.1 101 UPGRADED\r\n\r\n")
        await exchange.say(await exchange.reader.read(), b" and more")

    made.engine.answers["attach"] = echo
    stream = await dialled(port, client_context(certificates, "client"))
    await stream.send(b"POST /containers/web/attach HTTP/1.1\r\nHost: docker\r\nUpgrade: tcp\r\n\r\n" + block)
    await stream.end()
    assert await everything(stream) == b"HTTP/1.1 101 UPGRADED\r\n\r\n" + block + b" and more"
    stream.close()


async def test_a_client_without_a_certificate_is_refused(
    proxy: tuple[Proxied, int], certificates: Path
) -> None:
    made, port = proxy

    async def try_it() -> None:
        stream = await dialled(port, client_context(certificates, None))
        try:
            await stream.send(b"GET /info HTTP/1.1\r\nHost: docker\r\n\r\n")
            await everything(stream)  # in TLS 1.3 the client learns of it when it reads
        finally:
            stream.close()

    with pytest.raises(OSError):
        await try_it()
    assert made.engine.seen == []


async def test_plain_text_is_no_tls(proxy: tuple[Proxied, int]) -> None:
    made, port = proxy
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET /info HTTP/1.1\r\nHost: docker\r\n\r\n")
    assert b"HTTP" not in await reader.read()
    writer.close()
    assert made.engine.seen == []


async def test_both_ends_of_a_copy_may_be_tls(certificates: Path) -> None:
    """Client to proxy, and proxy to an engine: bytes and both ends pass."""
    options = ProxyOptions(
        tls=True, tlscert=str(certificates / "server.pem"), tlskey=str(certificates / "server-key.pem")
    )
    server = server_context(options)
    assert server is not None
    client = client_context(certificates, None)

    async def pair() -> tuple[TlsStream, TlsStream]:
        one, two = socket.socketpair()
        ends = TlsStream(PlainStream(one), client, "127.0.0.1"), TlsStream(PlainStream(two), server)
        await asyncio.gather(*(end.handshake() for end in ends))
        return ends

    near, left = await pair()
    right, far = await pair()
    copying = asyncio.gather(copy(left, right), copy(right, left))

    async def ask() -> None:
        await near.send(b"asked" * 100_000)
        await near.end()

    asking = asyncio.create_task(ask())
    assert await everything(far) == b"asked" * 100_000
    await asking
    await far.send(b"answered")
    await far.end()
    assert await everything(near) == b"answered"
    await copying
    for stream in (near, left, right, far):
        stream.close()


SERVER = {"tlscert": "server.pem", "tlskey": "server-key.pem"}


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"tls": True}, "needs --tlscert and --tlskey"),
        ({"tlscacert": "ca.pem"}, "needs --tlscert and --tlskey"),
        ({"tlscert": "server.pem", "tlskey": "nowhere.pem"}, "cannot be used for TLS"),
        ({"tlscert": "server.pem", "tlskey": "client-key.pem"}, "cannot be used for TLS"),
        ({"tlsverify": True, **SERVER}, "needs --tlscacert"),
        ({"tlsverify": True, **SERVER, "tlscacert": "ca-key.pem"}, "not a CA's certificate"),
    ],
)  # fmt: skip
def test_invalid_tls_files_are_refused(certificates: Path, options: dict[str, object], words: str) -> None:
    given = {
        name: str(certificates / value) if isinstance(value, str) else value
        for name, value in options.items()
    }
    with pytest.raises(UserError, match=words):
        server_context(ProxyOptions(**given))  # type: ignore[arg-type]


async def test_renewed_certificates_apply_without_a_restart(tmp_path: Path, certificates: Path) -> None:
    port, live = free_port(), tmp_path / "live"
    live.mkdir()
    make_certificates(live, LOCAL)
    files = {"tlscert": str(live / "server.pem"), "tlskey": str(live / "server-key.pem")}
    async with proxied(tmp_path, proxy_listen=(TcpAddress(LOCAL, port),), insecure_listeners=True, **files):
        for name, authority in (("server.pem", live), ("server-key.pem", certificates)):
            shutil.copy(certificates / name, live)
            (await dialled(port, client_context(authority, None))).close()
            is_reported = any("former certificate" in problem.facts for problem in failures.problems())
            assert is_reported == (authority == live)


async def serves_plaintext(port: int) -> bool:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer), suppress(ConnectionResetError):
        writer.write(b"GET /info HTTP/1.1\r\nHost: docker\r\n\r\n")
        return b"HTTP" in await reader.read()
    return False


@pytest.mark.gate
async def test_tls_of_an_engine_that_starts_after_the_proxy(
    tmp_path: Path, certificates: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port, live, engine = free_port(), tmp_path / "live", None
    monkeypatch.setattr(tls, "find_engine", lambda _: engine)

    def restart_engine(*flags: str) -> None:
        nonlocal engine
        if engine is not None:
            shutil.rmtree(engine)
        engine = dockerd_process(tmp_path, *flags)

    async with proxied(tmp_path, proxy_listen=(TcpAddress(LOCAL, port),)) as made:

        async def listens() -> bool:
            """After the daemon has connected to the engine."""
            assert made.proxy._tls is not None
            await made.proxy._reconcile_tcp(made.proxy._tls)
            with socket.socket() as probe:
                is_listening = not probe.connect_ex(("127.0.0.1", port))
            assert ("does not listen" not in str(failures.problems())) == is_listening
            return is_listening

        with pytest.raises(ConnectionRefusedError):
            await serves_plaintext(port)
        assert not await listens()
        restart_engine("--debug")
        assert not await listens()

        files = (
            f"--tlscacert={live}/ca.pem",
            f"--tlscert={live}/server.pem",
            f"--tlskey={live}/server-key.pem",
        )
        restart_engine("--tls", *files)
        assert not await listens()
        shutil.copytree(certificates, live)
        assert await listens()
        assert not await serves_plaintext(port)
        (await dialled(port, client_context(certificates, "client"))).close()

        restart_engine()
        assert not await serves_plaintext(port)  # even before the daemon has noticed the restart
        assert not await listens()


@pytest.mark.gate
async def test_own_tls_options_without_a_ca_open_no_listener(tmp_path: Path, certificates: Path) -> None:
    port, files = free_port(), {name: str(certificates / file) for name, file in SERVER.items()}
    async with proxied(tmp_path, proxy_listen=(TcpAddress(LOCAL, port),), **files) as made:
        assert made.proxy._tls is not None
        await made.proxy._reconcile_tcp(made.proxy._tls)
        assert Code.LISTENER_CLOSED in [problem.code for problem in failures.problems()]
        with pytest.raises(ConnectionRefusedError):
            await serves_plaintext(port)


async def test_plain_tcp_needs_no_engine_if_the_user_asks_for_it(tmp_path: Path) -> None:
    port = free_port()
    async with proxied(tmp_path, proxy_listen=(TcpAddress(LOCAL, port),), no_detect_tls=True):
        assert await serves_plaintext(port)
