"""The Docker API proxy on TCP admits the same clients as the engine."""

import http.client
import json
import shutil
import ssl
from contextlib import closing
from pathlib import Path

import pytest

from lab import Host, Lab, wait_until
from lab.certificates import make_certificates
from lab.engines import Engine
from testlib.problem_codes import provoked
from tulle.problems import Code

pytestmark = pytest.mark.gate

ENGINE_PORT, PROXY_PORT = 2376, 12375


def admitted(host: Host, port: int, certificates: Path) -> set[str]:
    """The kinds of clients that may list the containers."""

    def may_list(client: str) -> bool:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if client == "certificate":
            context.load_cert_chain(certificates / "client.pem", certificates / "client-key.pem")
        connection = (
            http.client.HTTPConnection("127.0.0.1", port, timeout=30)
            if client == "plaintext"
            else http.client.HTTPSConnection("127.0.0.1", port, timeout=30, context=context)
        )
        with closing(connection):
            try:
                connection.request("GET", "/containers/json")
                return connection.getresponse().status == 200
            except OSError, http.client.HTTPException:
                return False

    return host.inside(lambda: set(filter(may_list, ("plaintext", "anonymous", "certificate"))))


def test_the_proxy_admits_the_clients_of_the_engine(lab: Lab) -> None:
    Engine(lab).start()  # an older dockerd without TLS, as with Docker-in-Docker
    engine = Engine(lab)
    host, files = engine.host, engine.host.directory
    make_certificates(files, host.address)
    paths = {
        "tlscacert": f"{files}/ca.pem",
        "tlscert": f"{files}/server.pem",
        "tlskey": f"{files}/server-key.pem",
    }
    (files / "engine.json").write_text(json.dumps({"tlsverify": True, **paths}))
    default_files = Path(host.environment()["DOCKER_CONFIG"])
    default_files.mkdir(exist_ok=True)
    for name, default in (("tlscacert", "ca.pem"), ("tlscert", "cert.pem"), ("tlskey", "key.pem")):
        shutil.copy(paths[name], default_files / default)

    for option, clients in (
        ("--tls=false", {"plaintext"}),
        ("--tlsverify=false", {"anonymous", "certificate"}),
        ("--tls", {"certificate"}),
        (f"--config-file={files}/engine.json", {"certificate"}),
    ):
        engine.options = [f"--host=tcp://127.0.0.1:{ENGINE_PORT}", option]
        engine.start()
        if option == "--tls=false":
            host.launch("-H", f"tcp://127.0.0.1:{PROXY_PORT}", "--insecure-listeners")
        assert admitted(host, ENGINE_PORT, files) == clients
        wait_until(lambda: admitted(host, PROXY_PORT, files), what="the proxy listens")
        assert admitted(host, PROXY_PORT, files) == clients, option
        if "plaintext" in clients:
            assert "--tlsverify" in provoked(Code.PROXY_OPEN, host.report())
        engine.stop()


def test_a_proxy_that_verifies_no_clients_opens_only_on_request(lab: Lab) -> None:
    engine = Engine(lab)
    host, files = engine.host, engine.host.directory
    make_certificates(files, host.address)
    listen = "-H", f"tcp://127.0.0.1:{PROXY_PORT}"

    def codes() -> set[str]:
        return {problem["Code"] for problem in host.report()["Problems"]}

    def restart_engine(*options: str) -> None:
        engine.stop()
        engine.options = list(options)
        engine.start()

    engine.start()
    host.launch(*listen)
    assert "--tlsverify" in wait_until(lambda: provoked(Code.LISTENER_CLOSED, host.report()))
    assert not admitted(host, PROXY_PORT, files)

    certificates = (
        f"--tlscacert={files}/ca.pem",
        f"--tlscert={files}/server.pem",
        f"--tlskey={files}/server-key.pem",
    )
    restart_engine(f"--host=tcp://127.0.0.1:{ENGINE_PORT}", "--tlsverify", *certificates)
    wait_until(lambda: admitted(host, PROXY_PORT, files) == {"certificate"})
    wait_until(lambda: str(Code.LISTENER_CLOSED) not in codes())

    restart_engine()  # an administrator takes Docker off TCP, and removes its TLS options too
    wait_until(lambda: str(Code.LISTENER_CLOSED) in codes() or admitted(host, PROXY_PORT, files))
    assert not admitted(host, PROXY_PORT, files)

    host.stop()
    host.launch(*listen, "--no-detect-tls")
    wait_until(lambda: admitted(host, PROXY_PORT, files) == {"plaintext"})
