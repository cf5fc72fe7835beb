"""``launch``, ``stop`` and ``reset`` with real processes; the daemon in them is a fake one."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from cli.conftest import Run
from tulle.api.client import Client
from tulle.cli import daemon_process as background
from tulle.cli.flags import FLAGS
from tulle.cli.program_name import TULLE, WEAVE, Personality
from tulle.config.options import LaunchOptions, parse_options

FAKE = Path(__file__).with_name("fake_process.py")


@pytest.fixture(autouse=True)
def _fake_daemon(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Generator[None]:
    monkeypatch.setattr(background, "arguments", lambda socket: [sys.executable, str(FAKE), socket])
    yield
    pid = Client(str(tmp_path / "tulle.sock")).pid()
    if pid:
        os.kill(pid, signal.SIGKILL)


def what_the_daemon_saw(tmp_path: Path) -> Any:
    return json.loads((tmp_path / "state" / "tulle.log").read_text().splitlines()[0])


def test_a_daemon_starts_and_stops(tulle: Run, tmp_path: Path) -> None:
    log = tmp_path / "state" / "tulle.log"
    got = tulle("launch", "h2")
    assert got == (0, f"tulle is running; its log is {log}\n", "")
    assert log.stat().st_mode & 0o777 == 0o600
    assert log.parent.stat().st_mode & 0o777 == 0o700
    pid = Client(str(tmp_path / "tulle.sock")).pid()
    assert pid
    assert os.getsid(pid) == pid
    assert tulle("status").status == 0
    assert tulle("daemon", "stop") == (0, "", "")
    assert not (tmp_path / "tulle.sock").exists()
    assert tulle("status").status == 1


@pytest.mark.slow
def test_a_new_host_without_credentials_is_warned(tulle: Run, tmp_path: Path) -> None:
    assert "the cluster is unauthenticated" in tulle("daemon", "run", "--unauthenticated").err
    tulle("daemon", "stop")
    (tmp_path / "state" / "password").write_text("wabbit\n")
    assert tulle("daemon", "run").err == ""


def test_the_help_begins_with_ten_options_and_has_all(tulle: Run) -> None:
    text = tulle("launch", "--help").out
    first, *others = re.split(r"\n\n(?=\S.*:\n)", text)[1:]
    assert len(re.findall(r"^  --", first, re.MULTILINE)) == 10
    shown = re.findall(r"^  (?:-\w, )?(--[\w-]+)", "\n".join([first, *others]), re.MULTILINE)
    assert len(shown) == len(set(shown))
    assert {flag.spelling for flag in FLAGS} | {"--foreground", "--help"} <= set(shown)
    assert re.findall(r"^  -.*--", others[-1], re.MULTILINE) == ["  -h, --"], "an option has no topic"


@pytest.mark.slow
def test_an_option_that_is_repeated_by_mistake_is_noted(tulle: Run) -> None:
    subnets = ["--trusted-subnets", "10.0.0.0/8", "--trusted-subnets=192.168.0.0/16"]
    got = tulle("launch", "--port", "0", "--port=7000", "--no-dns", "--no-dns", *subnets)
    assert got.err == "note: --port is given more than once, and only the last value applies\n"
    assert got.status == 0


@pytest.mark.slow
def test_a_launch_succeeds_even_if_its_output_is_closed(tulle: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdout", None)
    assert tulle("launch").status == 0


@pytest.mark.slow
def test_a_second_daemon_is_refused(tulle: Run, tmp_path: Path) -> None:
    tulle("launch")
    pid = Client(str(tmp_path / "tulle.sock")).pid()
    got = tulle("launch")
    assert (got.status, got.out) == (1, "")
    assert got.err.startswith(f"tulle: a daemon is already running (process {pid} answers on ")
    assert tulle("daemon", "stop").status == 0


@pytest.mark.slow
def test_a_start_waits_for_a_daemon_that_is_exiting(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tulle.cli.setup.launch._EXIT_TIMEOUT", 60)
    client = Client(str(tmp_path / "tulle.sock"))
    tulle("daemon", "run")
    old = client.pid()
    threading.Timer(0.3, os.kill, (old, signal.SIGKILL)).start()
    assert tulle("daemon", "run").status == 0
    assert client.pid() not in (None, old)


@pytest.mark.slow
def test_the_daemons_own_error_explains_a_failed_start(tulle: Run) -> None:
    got = tulle("launch", "--nickname", "cannot")
    assert got == (1, "", "tulle: cannot listen on port 6783: another process has it\n")


@pytest.mark.slow
def test_a_daemon_that_dies_silently_is_reported(tulle: Run, tmp_path: Path) -> None:
    got = tulle("launch", "--nickname", "silent")
    log = tmp_path / "state" / "tulle.log"
    assert got == (1, "", f"tulle: the daemon exited with status 3; its log is {log}\n")


def test_a_state_directory_that_cannot_be_made(tulle: Run, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    got = tulle("launch", "--state-dir", str(tmp_path / "file" / "state"))
    assert (got.status, got.out) == (1, "")
    assert got.err.startswith(
        f"tulle: cannot write to the state directory {tmp_path}/file/state: not a directory"
    )


@pytest.mark.slow
@pytest.mark.parametrize("way", ["environment", "file", "flag", "stdin", "file in the environment"])
def test_the_password_arrives_and_is_seen_nowhere(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    words = ["launch"]
    if way == "environment":
        monkeypatch.setenv("TULLE_PASSWORD", "wabbit")
    elif way == "flag":
        words += ["--password", "wabbit"]
    elif way == "file in the environment":
        (tmp_path / "secret").write_text("wabbit\nrest\n")
        monkeypatch.setenv("TULLE_PASSWORD_FILE", str(tmp_path / "secret"))
    else:
        (tmp_path / "secret").write_text("wabbit\nrest\n")
        words += ["--password-file", str(tmp_path / "secret")]
    got = tulle(*words)
    assert got.status == 0
    assert ("--password-file" in got.err) is (way == "flag")
    assert what_the_daemon_saw(tmp_path) == {"password": "wabbit", "secret": False, "background": True}
    pid = Client(str(tmp_path / "tulle.sock")).pid()
    assert b"wabbit" not in Path(f"/proc/{pid}/cmdline").read_bytes()
    assert b"wabbit" not in Path(f"/proc/{pid}/environ").read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize(
    "saved",
    [
        "\ufeffcorrect hörse\r\n".encode(),
        "correct hörse".encode("utf-16"),
        "\ufeffcorrect hörse\r\nmore\r\n".encode("utf-16-be"),
        "correct hörse\r\n".encode("utf-16-le"),
        "correct hörse\rmore".encode(),
    ],
)
def test_the_editor_that_saved_a_password_file_does_not_matter(
    tulle: Run, tmp_path: Path, saved: bytes
) -> None:
    (tmp_path / "secret").write_bytes(saved)
    assert tulle("launch", "--password-file", str(tmp_path / "secret")).err == ""
    assert what_the_daemon_saw(tmp_path)["password"] == "correct hörse"


@pytest.mark.slow
def test_spaces_around_a_password_are_kept_and_noted(tulle: Run, tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(b"wabbit \r\n")
    assert "ends with a space" in tulle("launch", "--password-file", str(tmp_path / "secret")).err
    assert what_the_daemon_saw(tmp_path)["password"] == "wabbit "


@pytest.mark.slow
@pytest.mark.parametrize(
    ("password", "said"),
    [
        ("wabbit # of the office", "contains ' #', as before a comment"),
        ('"wabbit"', "has quotation marks around it"),
        ("wab\u00a0bit", "contains an invisible character"),
    ],
)
def test_suspicious_characters_in_a_password_are_noted(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, password: str, said: str
) -> None:
    monkeypatch.setenv("TULLE_PASSWORD", password)
    assert said in tulle("launch").err
    assert what_the_daemon_saw(tmp_path)["password"] == password


@pytest.mark.parametrize(
    ("password", "said"),
    [
        (b'secret\nTULLE_PEERS=192.0.2.1"\n', "a quotation mark is missing after it"),
        (b"m\xfcller", "is not UTF-8 text"),
    ],
)
def test_a_variable_that_is_no_password_is_refused(
    tulle: Run, monkeypatch: pytest.MonkeyPatch, password: bytes, said: str
) -> None:
    monkeypatch.setenv("TULLE_PASSWORD", os.fsdecode(password))
    got = tulle("launch")
    assert (got.status, got.err.splitlines()[-1].startswith("tulle launch: TULLE_PASSWORD: ")) == (2, True)
    assert said in got.err


@pytest.mark.parametrize(
    ("file", "said"),
    [
        ("/dev/zero", "is larger than 64 KB"),
        ("/dev/null", "is empty"),
        ("/", "is a directory"),
        (sys.executable, "is larger than 64 KB"),
    ],
)
def test_an_invalid_password_file_is_refused(tulle: Run, file: str, said: str) -> None:
    got = tulle("launch", "--password-file", file)
    assert (got.status, said in got.err) == (2, True), got.err


def test_a_password_from_a_file_that_is_not_there(tulle: Run, tmp_path: Path) -> None:
    got = tulle("launch", "--password-file", str(tmp_path / "none"))
    assert (got.status, "cannot read" in got.err) == (2, True)
    got = tulle("launch", "--foreground", "--password-file", str(tmp_path / "none"))
    assert (got.status, "cannot read" in got.err) == (1, True)  # so systemd tries again: see the unit
    (tmp_path / "empty").write_text("\n")
    got = tulle("launch", "--password-file", str(tmp_path / "empty"))
    assert (got.status, "is empty" in got.err) == (2, True)
    got = tulle("launch", "--password", "x", "--password-file", str(tmp_path / "empty"))
    assert (got.status, "give the password once" in got.err) == (2, True)


@pytest.mark.slow
@pytest.mark.parametrize("personality", [TULLE, WEAVE])
def test_an_empty_variable_does_not_turn_off_the_password(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, personality: Personality
) -> None:
    variable = f"{personality.environment}_PASSWORD"
    monkeypatch.setenv(variable, "")
    got = tulle("launch", personality=personality)
    assert (got.status, f"{variable}: the password is empty" in got.err) == (2, True)
    (tmp_path / "secret").write_text("wabbit\n")
    assert tulle("launch", "--password-file", str(tmp_path / "secret"), personality=personality).status == 0


@pytest.mark.slow
def test_reset_ends_the_daemon(tulle: Run, tmp_path: Path) -> None:
    tulle("launch")
    assert tulle("cluster", "leave", "--force") == (0, "", "")
    assert not (tmp_path / "tulle.sock").exists()


def test_reset_without_a_daemon_cleans_up_itself(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[LaunchOptions] = []

    async def remove_everything(options: LaunchOptions) -> list[str]:
        seen.append(options)
        return []

    cleanup = type(sys)("tulle.daemon.cleanup")
    monkeypatch.setattr(cleanup, "remove_everything", remove_everything, raising=False)
    monkeypatch.setitem(sys.modules, "tulle.daemon.cleanup", cleanup)
    got = tulle("cluster", "leave")
    assert (got.status, "no daemon was running" in got.out) == (0, True)
    tulle("reset", personality=WEAVE)
    assert [options.bridge for options in seen] == ["tulle", "weave"]
    assert seen[0].state_dir == str(tmp_path / "state")
    assert seen[0].socket == str(tmp_path / "tulle.sock")


def flags_of(monkeypatch: pytest.MonkeyPatch) -> list[LaunchOptions]:
    seen: list[LaunchOptions] = []
    monkeypatch.setattr(background, "start_daemon", lambda flags, *_: seen.append(parse_options(flags)))
    return seen


def test_the_name_of_the_executable_sets_defaults(tulle: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = flags_of(monkeypatch)
    monkeypatch.setenv("WEAVE_MTU", "1400")
    monkeypatch.setenv("TULLE_MTU", "1500")
    assert tulle("launch").status == 0
    assert tulle("launch", "--plugin=false", "--proxy=false", "--no-restart", personality=WEAVE).status == 0
    assert [(o.bridge, o.interface, o.dns_domain, o.mtu) for o in seen] == [
        ("tulle", "tulle0", "tulle.internal.", 1500),
        ("weave", "ethwe", "weave.local.", 1400),
    ]


@pytest.mark.parametrize(
    ("words", "detects"),
    [([], True), (["--no-detect-tls"], False), (["--tlscert", "/mine", "--tlscacert", "/ca"], False)],
)
def test_the_proxy_has_the_tls_of_the_engine_by_default(
    tulle: Run, monkeypatch: pytest.MonkeyPatch, words: list[str], detects: bool
) -> None:
    seen = flags_of(monkeypatch)
    assert tulle("daemon", "run", "-H", "tcp://127.0.0.1:2376", *words).status == 0
    assert [options.detect_tls for options in seen] == [detects]


def test_flags_override_the_environment(tulle: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = flags_of(monkeypatch)
    monkeypatch.setenv("TULLE_PORT", "7000")
    monkeypatch.setenv("TULLE_NO_DNS", "true")
    monkeypatch.setenv("TULLE_NICKNAME", "")
    tulle("launch", "--port", "7010", "h2", "h3:7000", "h2")
    assert (seen[0].port, seen[0].no_dns, seen[0].peers) == (7010, True, ("h2", "h3:7000"))
    assert seen[0].nickname


def test_an_open_control_port_is_pointed_out(tulle: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    flags_of(monkeypatch)
    assert tulle("launch", "--http-addr", "127.0.0.1:6784").err == ""
    assert "controls this daemon" in tulle("launch", "--http-addr", ":6784", "--insecure-listeners").err


def test_every_flag_arrives(tulle: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = flags_of(monkeypatch)
    line = (
        "--trusted-subnets 10.0.0.0/8,192.168.0.0/16 --host 10.0.0.1 --port 7001 --name ::1 --nickname h1 "
        "--no-discovery --conn-limit 5 --mtu 1300 --ipalloc-init seed=::1,::2 --ipalloc-range 10.2.0.0/16 "
        "--ipalloc-default-subnet 10.2.3.0/24 --dns-domain Example.COM --dns-listen-address 10.0.0.1:5353 "
        "--dns-ttl 30 --dns-fallback-timeout 500ms --resolv-conf /x --http-addr 127.0.0.1:1 --status-addr :2 "
        "--metrics-addr /run/m.sock --bridge br --interface eth9 --log-level DEBUG"
    )
    got = tulle("launch", *line.split())
    assert (got.status, got.err) == (0, "")
    expected = parse_options(
        dict(
            zip(
                [word[2:].replace("-", "_") for word in line.split() if word.startswith("--")],
                line.replace("--no-discovery ", "--no-discovery true ").split()[1::2],
                strict=True,
            )
        )
    )
    assert seen[0].ipalloc_init == expected.ipalloc_init
    assert seen[0].http_addr == expected.http_addr
    assert {
        name: getattr(seen[0], name)
        for name in LaunchOptions.__slots__
        if name not in ("socket", "state_dir", "given")
    } == {
        name: getattr(expected, name)
        for name in LaunchOptions.__slots__
        if name not in ("socket", "state_dir", "given")
    }


WRONG = [
    ("--port 0", "--port: '0' is not a port"),
    ("--port 65535", "--port: '65535' is not a port"),
    ("--port x", "--port: 'x' is not a port"),
    ("--conn-limit -1", "--conn-limit: '-1' is not a number of connections"),
    ("--conn-limit 10001", "--conn-limit: "),
    ("--mtu 575", "--mtu: '575' is not an MTU"),
    ("--mtu 65486", "--mtu: "),
    ("--name 1:2:3", "--name: '1:2:3' is not a peer name"),
    ("--name 00:00:00:00:00:00", "must not be all zero"),
    ("--nickname=", "--nickname: '' is not a nickname"),
    ("--password=", "--password: the password is empty"),
    ("--host h1", "--host: 'h1' is not an IP address"),
    ("--trusted-subnets 10.0.0.1/8", "--trusted-subnets: '10.0.0.1/8' is an address inside a subnet"),
    ("--ipalloc-init nobody", "--ipalloc-init: 'nobody' is not an IPAM bootstrap mode"),
    ("--ipalloc-init consensus=0", "--ipalloc-init: '0' is not a number of peers"),
    ("--ipalloc-init seed=", "--ipalloc-init: "),
    ("--ipalloc-init seed=::1,::1", "names a peer twice"),
    ("--ipalloc-init observer=1", "--ipalloc-init: "),
    ("--ipalloc-range 10.0.0.0/7", "--ipalloc-range: '10.0.0.0/7' is"),
    ("--ipalloc-range 10.0.0.0/30", "is too small"),
    ("--ipalloc-range 0.0.0.0/4", "is too large"),
    ("--ipalloc-range 10.32.0.1/12", "did you mean 10.32.0.0/12?"),
    ("--ipalloc-range 224.0.0.0/8", "addresses that hosts cannot have"),
    ("--ipalloc-default-subnet 10.0.0.0/24", "is not inside the range 10.32.0.0/12"),
    ("--ipalloc-default-subnet 10.32.0.0/31", "has no room for containers"),
    ("--ipalloc-range= --ipalloc-init observer", "turned address allocation off"),
    ("--ipalloc-range= --ipalloc-default-subnet 10.32.0.0/24", "turned address allocation off"),
    ("--dns-domain a..b", "--dns-domain: 'a..b' is not a domain"),
    ("--dns-listen-address h1", "--dns-listen-address: 'h1' is not an address to listen on"),
    ("--dns-listen-address 10.0.0.1:70000", "is not an address to listen on"),
    ("--no-dns --dns-listen-address 10.0.0.1", "--no-dns turned the DNS server off"),
    ("--dns-ttl -1", "--dns-ttl: "),
    ("--dns-fallback-timeout 0", "--dns-fallback-timeout: '0' is not a time from 0.1s to 60s"),
    ("--dns-fallback-timeout 2h", "is not a time"),
    ("--resolv-conf=", "a path must not be empty"),
    ("--http-addr 6784", "--http-addr: '6784' is not an address to listen on"),
    ("--http-addr 127.0.0.1:0", "is not an address to listen on"),
    ("--http-addr :6783", "is taken by --port"),
    ("--http-addr :80 --metrics-addr 127.0.0.1:80", "--metrics-addr: 127.0.0.1:80 is taken by --http-addr"),
    (f"--status-addr /{'x' * 110}", "--status-addr: the socket path"),
    ("--bridge too-long-name", "--bridge: 'too-long-name' is not an interface name"),
    ("--interface a/b", "--interface: 'a/b' is not an interface name"),
    ("--log-level loud", "--log-level: 'loud' is not a log level"),
    ("--resume h2", "--resume: it takes the peers of the last run"),
    ("h2:0", "ADDRESS: 'h2:0' is not a peer"),
    ("--plugin=maybe", "'maybe' is not a valid boolean"),
    ("--hostname-match=(", "--hostname-match: '(' is not a regular expression"),
    ("--proxy-listen nowhere", "--proxy-listen: 'nowhere' is not an address"),
    (f"--socket /{'x' * 110}", "is too long"),
    ("--state-dir=", "must not be empty"),
]


@pytest.mark.parametrize(("line", "words"), WRONG, ids=[row[0][:50] for row in WRONG])
def test_wrong_flags(tulle: Run, tmp_path: Path, line: str, words: str) -> None:
    got = tulle("launch", *line.split())
    err = "".join(row for row in got.err.splitlines(keepends=True) if not row.startswith("note: "))
    assert (got.status, got.out) == (2, "")
    assert words in err
    assert err.count("\n") == 1
    assert not (tmp_path / "state").exists()


def test_an_invalid_variable_is_reported_by_its_name(tulle: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TULLE_PORT", "none")
    assert tulle("launch").err.startswith("tulle launch: TULLE_PORT: 'none' is not a port")


@pytest.mark.slow
def test_in_the_foreground_the_process_becomes_the_daemon(tmp_path: Path) -> None:
    """The process that was started is the one that answers, and its arguments hold no password."""
    program = (
        "import sys; from tulle.cli import daemon_process, main\n"
        f"daemon_process.arguments = lambda socket: [sys.executable, {str(FAKE)!r}, socket]\n"
        "sys.argv[0] = 'tulle'; main.main()"
    )
    words = ["launch", "--foreground", "--password", "wabbit"]
    child = subprocess.Popen([sys.executable, "-c", program, *words], stderr=subprocess.PIPE, text=True)
    assert child.stderr is not None
    with child, child.stderr:
        assert "--password-file" in child.stderr.readline()
        seen = json.loads(child.stderr.readline())
        assert seen == {"password": "wabbit", "secret": False, "background": False}
        client = Client(str(tmp_path / "tulle.sock"))
        while client.pid() is None:
            time.sleep(0.01)
        assert client.pid() == child.pid
        assert b"wabbit" not in Path(f"/proc/{child.pid}/cmdline").read_bytes()
        client.post("stop")
        assert child.wait() == 0
