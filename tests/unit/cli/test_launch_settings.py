"""``daemon run`` with the state of the service has the settings of the service."""

from collections.abc import Callable
from ipaddress import ip_network
from pathlib import Path

import pytest

from cli.conftest import Run
from tulle.api.single_instance import RunningDaemon, already_running
from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.cli import daemon_process
from tulle.cli.program_name import TULLE, WEAVE, Personality
from tulle.cli.service import systemctl
from tulle.config.options import LaunchOptions, closed_listeners, parse_options

pytestmark = pytest.mark.gate

Launch = Callable[..., LaunchOptions]
PRIVATE = "TULLE_PUBLISHED_ADDRESSES=127.0.0.1"


@pytest.fixture
def launch(tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Launch:
    """Runs the command on a host whose service has these settings, and returns the daemon's options."""
    started: list[LaunchOptions] = []
    monkeypatch.setattr(
        daemon_process, "start_daemon", lambda flags, *_: started.append(parse_options(flags))
    )
    monkeypatch.setattr("tulle.cli.service.forgotten_peers.connect_forgotten", lambda *_: None)
    monkeypatch.setattr(systemctl, "SYSTEMD", tmp_path)
    (tmp_path / "systemctl").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(
        systemctl, "properties", lambda *_: {"Environment": f"TULLE_STATE_DIR={tmp_path}/state"}
    )
    for module in ("setup.launch", "setup.launch_settings", "service.service_settings"):
        monkeypatch.setattr(f"tulle.cli.{module}.SETTINGS", tmp_path / "settings")
    monkeypatch.setattr("os.geteuid", lambda: 0)

    def run(settings: str, *words: str, personality: Personality = TULLE) -> LaunchOptions:
        (tmp_path / "settings").write_text(settings)
        outcome = tulle(
            *(["launch"] if personality is WEAVE else ["daemon", "run"]), *words, personality=personality
        )
        assert outcome.status == 0, outcome.err
        return started.pop()

    return run


@pytest.mark.parametrize("personality", [TULLE, WEAVE], ids=["tulle", "weave"])
def test_the_settings_apply(launch: Launch, personality: Personality) -> None:
    settings = (
        f"{PRIVATE}\nTULLE_OPTIONS='--mtu 1300 --proxy=false h3'\nTULLE_PEERS=h2\nTULLE_PASSWORD=wfvAwt7sj"
    )
    options = launch(settings, "--log-level", "debug", personality=personality)
    assert options.published_addresses == (ip_network("127.0.0.1"),)
    assert (options.mtu, options.no_proxy, options.peers) == (1300, True, ("h3", "h2"))
    assert options.password is not None


def test_flags_and_variables_take_precedence(launch: Launch, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TULLE_MTU", "1280")
    settings = "TULLE_OPTIONS='--mtu 1300 --published-addresses 127.0.0.1'\nTULLE_NO_DNS=1\nTULLE_PEERS=h2"
    options = launch(settings, "--published-addresses", "10.0.0.0/8", "--no-dns=false", "--resume")
    assert options.published_addresses == (ip_network("10.0.0.0/8"),)
    assert (options.mtu, options.no_dns, options.peers) == (1280, False, ())


@pytest.mark.parametrize(
    ("word", "field"),
    [("--nodiscovery=false", "no_discovery"), ("-no-dns=0", "no_dns"), ("--plugin=true", "no_plugin")],
)
def test_weave_nets_spellings_turn_a_stored_switch_off(launch: Launch, word: str, field: str) -> None:
    settings = f"TULLE_{field.upper()}=1"
    assert getattr(launch(settings, personality=WEAVE), field)
    assert not getattr(launch(settings, word, personality=WEAVE), field)


def test_a_given_password_replaces_the_stored_one(launch: Launch, tmp_path: Path) -> None:
    (tmp_path / "password").write_text("wfvAwt7sj\n")
    stored = launch(f"TULLE_PASSWORD_FILE={tmp_path}/password").password
    assert stored is not None
    assert launch("TULLE_PASSWORD=another9Qz", "--password-file", f"{tmp_path}/password").password == stored


def test_a_password_that_systemd_ignores_is_not_lost(launch: Launch) -> None:
    with pytest.raises(AssertionError, match="the password is not set"):
        launch("export TULLE_PASSWORD=wfvAwt7sj")


def test_a_daemon_with_other_state_has_none_of_the_settings(launch: Launch, tmp_path: Path) -> None:
    assert not launch(PRIVATE, "--state-dir", f"{tmp_path}/other").published_addresses


def test_a_second_start_points_to_set() -> None:
    assert "`tulle set`" in str(already_running(RunningDaemon(7, DEFAULT_SOCKET)))


def test_the_image_has_no_service_although_it_sees_the_hosts_systemd(launch: Launch, tmp_path: Path) -> None:
    (tmp_path / "systemctl").unlink()
    assert launch("TULLE_MTU=1300").mtu != 1300


def test_an_empty_list_of_published_ports_allows_none(
    launch: Launch, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert launch("").published_ports
    assert launch('TULLE_PUBLISHED_PORTS=""').published_ports == ()
    monkeypatch.setenv("TULLE_PUBLISHED_PORTS", "")
    assert launch("").published_ports == ()
    assert launch("", "--published-ports", "443").published_ports == (range(443, 444),)


@pytest.mark.parametrize("password", ["${CLUSTER_PASSWORD}", "$CLUSTER_PASSWORD", "$(cat f)", "`cat f`"])
def test_only_a_first_start_refuses_a_reference_as_the_password(
    launch: Launch, tmp_path: Path, password: str
) -> None:
    settings = f"TULLE_PASSWORD='{password}'"
    (file := tmp_path / "secret").write_text(f"{password}\n")
    for refused in (settings, f"TULLE_PASSWORD_FILE={file}"):
        with pytest.raises(AssertionError, match="which nothing expands"):
            launch(refused)
    assert launch("", "--password", password, personality=WEAVE).password == password
    (tmp_path / "state").mkdir(exist_ok=True)
    (tmp_path / "state" / "tulle.db").touch()
    options = launch(settings)
    assert options.password == password
    assert "tulle cluster rotate" in options.settings_problems[0]


def test_a_reference_in_the_environment_is_reported(
    launch: Launch, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As in a container, which has no settings file."""
    monkeypatch.setenv("TULLE_NICKNAME", "${HOSTNAME}")
    (problem,) = launch("", "--state-dir", f"{tmp_path}/other").settings_problems
    assert "TULLE_NICKNAME" in problem


@pytest.mark.parametrize(
    "options", ["--http-addr :7000", "--http-addr 192.0.2.1:7000", "-H tcp://127.0.0.1:7000 --tls"]
)
def test_only_a_first_start_refuses_a_listener_that_makes_everybody_root(
    launch: Launch, tmp_path: Path, options: str
) -> None:
    with pytest.raises(AssertionError, match="--insecure-listeners"):
        launch("", *options.split())
    assert not closed_listeners(launch("TULLE_INSECURE_LISTENERS=1", *options.split()))
    assert not closed_listeners(launch("", *options.split(), personality=WEAVE))
    (tmp_path / "state").mkdir(exist_ok=True)
    (tmp_path / "state" / "tulle.db").touch()
    started = launch("", *options.split())
    assert (len(closed_listeners(started)), started.http_addr) == (1, None)


@pytest.mark.parametrize("address", ["127.0.0.1:7000", "[::1]:7000", "/run/api.sock"])
def test_a_local_listener_needs_no_option(launch: Launch, address: str) -> None:
    assert str(launch("", "--http-addr", address).http_addr).endswith(address)
