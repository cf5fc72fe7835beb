"""The commands for the service: what they write, and what they say where they cannot work."""

import errno
import json
import os
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from cli.conftest import Run
from tulle.cli.command_line import run
from tulle.cli.flags import FLAGS
from tulle.cli.program_name import TULLE
from tulle.cli.service import service, service_settings, systemctl
from tulle.cli.service.settings_file import read_settings
from tulle.cli.session import Session
from tulle.errors import UserError
from tulle.features.membership.joining import trusted_subnets_record
from tulle.host import kernel_features
from tulle.host.state import safeguards
from tulle.host.state.store import Store
from tulle.membership.invitation import Invitation
from tulle.mesh.peername import PeerName
from tulle.runtimes.installed_files import InstalledFiles


@pytest.fixture(autouse=True)
def _no_plugins(monkeypatch: pytest.MonkeyPatch) -> None:
    """Enabling the service would install them on this machine."""
    monkeypatch.setattr(InstalledFiles, "install_plugins", lambda _: None)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The files of a machine without systemd, where everybody may do what root may."""
    monkeypatch.setattr(systemctl, "SYSTEMD", tmp_path / "no systemd")
    monkeypatch.setattr(service_settings, "SETTINGS", tmp_path / "default")
    monkeypatch.setattr(service, "WRITTEN_UNITS", tmp_path)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    return tmp_path


def install(*peers: str, **shared: str) -> int:
    """Run the step that `init`, `join` and `up` have in common. Returns their exit status."""
    try:
        service.install(Session(TULLE), peers, None, shared)
    except UserError as error:
        print(f"tulle: {error}", file=sys.stderr)
        return 1
    return 0


def test_the_units_run_the_executable_that_wrote_them() -> None:
    unit = service.units_for("/opt/pipx/bin/tulle")["tulle.service"]
    assert "\nExecStart=/opt/pipx/bin/tulle daemon run --foreground $TULLE_OPTIONS $TULLE_PEERS\n" in unit
    drain = service.units_for("/opt/pipx/bin/tulle")["tulle-drain.service"]
    assert "\nExecStop=-/opt/pipx/bin/tulle drain-at-shutdown\n" in drain
    assert unit.count("ExecStart=") == 1


def test_no_unit_hides_the_python_that_uv_keeps_in_the_home_directory() -> None:
    for unit in service.units_for("/opt/pipx/bin/tulle").values():
        assert "ProtectHome=yes" not in unit
        assert "ProtectHome=tmpfs" not in unit


def test_the_daemon_can_write_hosts_files_in_the_usual_data_roots_of_docker() -> None:
    settings = service.units_for("/opt/pipx/bin/tulle")["tulle.service"].splitlines()
    assert not [line for line in settings if line.startswith("ProtectHome=")]
    assert any(line.startswith("ReadWritePaths=") and "-/usr/local" in line.split() for line in settings)


@pytest.mark.gate
def test_other_users_cannot_read_a_join_token(machine: Path) -> None:
    settings = machine / "default"
    settings.touch()
    settings.chmod(0o644)
    service_settings.change_settings({"TULLE_INVITATION": "secret"})
    assert settings.stat().st_mode & 0o777 == 0o600


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to others")
def test_the_settings_keep_their_owner_and_group_until_they_get_a_secret(machine: Path) -> None:
    settings = machine / "default"
    settings.touch()
    settings.chmod(0o640)
    os.chown(settings, 5, 4)
    for name, owner, mode in (("TULLE_MTU", 5, 0o640), ("TULLE_INVITATION", 0, 0o600)):
        service_settings.change_settings({name: "1300"})
        assert (settings.stat().st_uid, settings.stat().st_gid, settings.stat().st_mode & 0o777) == (
            owner,
            4,
            mode,
        )


def test_a_full_disk_destroys_no_settings(machine: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = machine / "default"
    settings.write_bytes(b"# Z\xfcrich\nTULLE_PASSWORD=wfvAwt7sj\n")
    settings.chmod(0o640)
    service_settings.change_settings({"TULLE_PEERS": "192.0.2.1"})
    before = settings.read_bytes()
    assert before == b'# Z\xfcrich\nTULLE_PASSWORD=wfvAwt7sj\nTULLE_PEERS="192.0.2.1"\n'
    assert settings.stat().st_mode & 0o777 == 0o640

    def full(_file: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("os.fsync", full)
    with pytest.raises(UserError, match="default could not be changed: No space left on device"):
        service_settings.change_settings({"TULLE_PEERS": "192.0.2.2"})
    assert settings.read_bytes() == before
    assert list(machine.iterdir()) == [settings]


@pytest.mark.parametrize(
    "before",
    [
        b'TULLE_OPTIONS="--mtu 1400\n',
        b"TULLE_OPTIONS=--mtu 1400 \\",
        "TULLE_PORT=7000\n".encode("utf-16"),
        b"TULLE_NICKNAME=Z\xfcrich\n",
        b"export TULLE_PEERS=192.0.2.7\n",
    ],
    ids=repr,
)
def test_a_peer_is_not_lost_in_a_file_that_systemd_misreads(
    machine: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], before: bytes
) -> None:
    monkeypatch.setattr(systemctl, "SYSTEMD", machine)
    (machine / "default").write_bytes(before)
    assert install("192.0.2.1") == 1
    assert f"tulle: {machine}/default: " in capsys.readouterr().err
    assert (machine / "default").read_bytes() == before
    assert [file.name for file in machine.iterdir()] == ["default"]


@pytest.mark.usefixtures("machine")
def test_no_systemd(capsys: pytest.CaptureFixture[str]) -> None:
    assert install("192.0.2.1") == 1
    said = capsys.readouterr().err
    assert "does not use systemd" in said
    assert "`tulle daemon run`" in said
    assert said.count("\n") == 1


@pytest.mark.parametrize("command", ["up", "down"])
def test_no_root(
    command: str, machine: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert run(TULLE, [command]) == 1
    assert f" {command}\n" in capsys.readouterr().err
    assert not list(machine.iterdir())


def test_an_invalid_peer_changes_nothing(machine: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(TULLE, ["join", "http://192.0.2.1"]) == 2
    assert "192.0.2.1" in capsys.readouterr().err
    assert not list(machine.iterdir())


def test_two_installations(
    machine: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The service of another installation is not taken away from it."""
    other = machine / "bin-tulle"
    other.touch()
    monkeypatch.setattr(systemctl, "SYSTEMD", machine)
    monkeypatch.setattr(systemctl, "run", answering(f"[Service]\nExecStart={other} launch\n"))
    assert install() == 1
    assert f"run `{other} down` first" in capsys.readouterr().err
    assert list(machine.iterdir()) == [other]


def test_the_service_of_an_installation_that_is_disabled_is_taken_over(
    machine: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The units of an installed package stay when it is disabled."""
    other = machine / "bin-tulle"
    other.touch()
    monkeypatch.setattr(systemctl, "SYSTEMD", machine)
    cat = f"[Service]\nExecStart={other} launch\n"
    monkeypatch.setattr(systemctl, "run", answering(cat, failing=("is-enabled", "is-active")))
    monkeypatch.setattr(kernel_features, "_missing", list)
    assert install("192.0.2.1") == 0, capsys.readouterr().err
    assert f"ExecStart={service._own_executable()} daemon run" in (machine / "tulle.service").read_text()
    assert service_settings.variables() == {"TULLE_PEERS": "192.0.2.1"}


def test_a_machine_that_cannot_run_the_daemon(
    machine: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The command says what is missing, instead of sending people to the journal of a service that fails."""
    lack = kernel_features.MissingFeature("nftables", "load the kernel module nf_tables")
    monkeypatch.setattr(systemctl, "SYSTEMD", machine)
    monkeypatch.setattr(systemctl, "run", answering(""))
    monkeypatch.setattr(kernel_features, "_missing", lambda: [lack])
    assert install() == 1
    assert "nftables is missing: load the kernel module nf_tables" in capsys.readouterr().err
    assert not list(machine.iterdir())


def answering(text: str, failing: tuple[str, ...] = ()) -> Callable[..., object]:
    """A systemctl that knows this one unit."""
    import subprocess

    return lambda *words: subprocess.CompletedProcess(words, int(words[0] in failing), text, "")


def test_an_invited_host_needs_no_other_password(systemd: Path) -> None:
    systemd.write_text('TULLE_PASSWORD="old"\nTULLE_MTU="1400"\n')
    invitation = Invitation(PeerName(1), bytes(32), bytes(16)).token()
    options = {"mtu": "9000", "ipalloc_range": ""}
    service.install(Session(TULLE), ("192.0.2.1", "192.0.2.2:7000"), invitation, options)
    assert systemd.read_text().splitlines() == [
        'TULLE_MTU="9000"',
        "TULLE_OPTIONS=\"--ipalloc-range ''\"",
        'TULLE_PEERS="192.0.2.1 192.0.2.2:7000"',
        f'TULLE_INVITATION="{invitation}"',
    ]
    assert run(TULLE, ["join", "--invitation", "tulle1x", "192.0.2.1"]) == 2
    assert run(TULLE, ["set", "--mtu", "wide"]) == 2


@pytest.mark.slow
def test_a_failed_init_can_be_repeated(machine: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The daemon that failed has left its state, and nothing may start with that and without the password."""
    state = machine / "state"
    words = ["--state-dir", str(state), "--socket", str(machine / "tulle.sock"), "init"]

    def fail(*_: object) -> None:
        assert (state / "password").exists()
        (state / "tulle.db").touch()
        raise UserError("the port is in use")

    monkeypatch.setattr("tulle.cli.daemon_process.start_daemon", fail)
    monkeypatch.setattr("tulle.api.single_instance.find", lambda: None)
    for _ in range(2):
        assert run(TULLE, words) == 1
        assert list(state.iterdir()) == []


def test_init_replaces_no_password(machine: Path, capsys: pytest.CaptureFixture[str]) -> None:
    password = machine / "password"
    password.write_text("of all hosts\n")
    words = ["--state-dir", str(machine), "--socket", str(machine / "tulle.sock"), "init"]
    assert run(TULLE, words) == 1
    assert "is the password of a cluster" in capsys.readouterr().err
    assert password.read_text() == "of all hosts\n"


@pytest.fixture
def systemd(machine: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The settings file of a machine whose service runs."""
    monkeypatch.setattr(service, "DEFAULT_SOCKET", str(machine / "tulle.sock"))
    monkeypatch.setattr(service, "DEFAULT_STATE_DIR", str(machine / "state"))
    monkeypatch.setattr(systemctl, "SYSTEMD", machine)
    monkeypatch.setattr(systemctl, "run", answering(""))
    monkeypatch.setattr(kernel_features, "_missing", list)
    return machine / "default"


def test_an_empty_option_erases_no_other_and_can_be_set_again(systemd: Path) -> None:
    systemd.write_text(
        'TULLE_OPTIONS="--password-file /etc/pw --host=192.0.2.1"\nTULLE_TRUSTED_SUBNETS=10.0.0.0/16\n'
    )
    assert run(TULLE, ["set", "--trusted-subnets", ""]) == 0
    assert service_settings.variables() == {
        "TULLE_OPTIONS": "--password-file /etc/pw --host=192.0.2.1 --trusted-subnets ''"
    }
    assert run(TULLE, ["set", "--trusted-subnets", "10.1.0.0/16"]) == 0
    assert service_settings.variables() == {
        "TULLE_OPTIONS": "--password-file /etc/pw --host=192.0.2.1",
        "TULLE_TRUSTED_SUBNETS": "10.1.0.0/16",
    }


def test_set_changes_shows_and_unsets_options(systemd: Path, capsys: pytest.CaptureFixture[str]) -> None:
    systemd.write_text('TULLE_PASSWORD="swordfish"\nTULLE_OPTIONS="--metrics-addr 127.0.0.1:1 --no-proxy"\n')
    pattern = r'(\w+)"$'
    assert (
        run(TULLE, ["set", "--metrics-addr", "127.0.0.1:6782", "--no-dns", "--hostname-match", pattern]) == 0
    )
    capsys.readouterr()
    assert run(TULLE, ["set", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["options"] == {
        "--metrics-addr": "127.0.0.1:6782",
        "--no-dns": "1",
        "--no-proxy": "1",
        "--hostname-match": pattern,
    }
    assert run(TULLE, ["set", "--dns-listen-address", "127.0.0.1"]) == 2, "it contradicts a stored option"
    assert run(TULLE, ["set", "--no-dns=false", "--unset", "no-proxy", "--unset=--hostname-match"]) == 0
    assert service_settings.variables() == {
        "TULLE_PASSWORD": "swordfish",
        "TULLE_OPTIONS": "",
        "TULLE_METRICS_ADDR": "127.0.0.1:6782",
    }


@pytest.mark.parametrize(
    ("words", "in_use", "modified", "restarted"),
    [
        ("--trusted-subnets 10.2.0.0/16 --trusted-subnets 10.1.0.0/16", None, False, False),
        ("--dns-domain Example.Test. --unset mtu,no-dns", None, False, False),
        ("--port 6783", None, True, False),
        ("--trusted-subnets 10.1.0.0/16", None, True, True),
        ("--unset peers", None, True, True),
        ("--dns-domain example.test", {"TULLE_DNS_DOMAIN": "before.the.edit"}, True, True),
    ],
)
def test_set_restarts_only_for_a_change(
    systemd: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    words: str,
    in_use: dict[str, str] | None,
    modified: bool,
    restarted: bool,
) -> None:
    text = "TULLE_PEERS=h2\nTULLE_TRUSTED_SUBNETS=10.1.0.0/16,10.2.0.0/16\nTULLE_DNS_DOMAIN=example.test\n"
    systemd.write_text(text)
    restarts: list[None] = []
    monkeypatch.setattr(systemctl, "restart", lambda: restarts.append(None))
    monkeypatch.setattr(service_settings, "variables_in_use", lambda _: in_use)
    assert run(TULLE, ["set", "--json", *words.split()]) == 0
    result = json.loads(capsys.readouterr().out)
    assert (result["modified"], result["restarted"], bool(restarts)) == (modified, restarted, restarted)
    assert modified or systemd.read_text() == text


def test_set_stores_port_lists_with_commas(systemd: Path) -> None:
    assert run(TULLE, ["set", "--published-ports", "80 443", "--published-ports", "1000-2000"]) == 0
    assert service_settings.variables() == {"TULLE_PUBLISHED_PORTS": "80,443,1000-2000"}


def test_set_stores_a_relative_path_in_full(systemd: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(systemd.parent)
    Path("servers").touch()
    assert run(TULLE, ["set", "--resolv-conf", "servers"]) == 0
    assert service_settings.variables() == {"TULLE_RESOLV_CONF": str(systemd.with_name("servers"))}


def test_init_starts_no_second_cluster_after_a_loss_of_the_state(
    machine: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    state = str(machine / "state")
    safeguards.record_encryption(state)
    assert run(TULLE, ["--state-dir", state, "--socket", str(machine / "s"), "init", "--if-needed"]) == 1
    assert "has lost its state" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("settings", "status"),
    [
        ('TULLE_WEAVE_NET_PEERS="allow"\n', 0),
        ('TULLE_OPTIONS="--weave-net-peers allow"\n', 0),
        ('TULLE_WEAVE_NET_PEERS="allow"\nTULLE_PEERS=h2\n', 1),
    ],
)
def test_init_does_not_take_the_option_for_weave_net_peers_for_a_list_of_peers(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, settings: str, status: int
) -> None:
    systemd.write_text(settings)
    monkeypatch.setattr("tulle.cli.setup.new_host.start", Mock())
    assert run(TULLE, ["init"]) == status


def test_set_refuses_a_missing_file(systemd: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(TULLE, ["set", "--resolv-conf", str(systemd.with_name("missing"))]) == 2
    assert "missing cannot be read" in capsys.readouterr().err
    assert not systemd.exists()


@pytest.mark.parametrize("words", ["--no-cni", "--cni=false", "--unset cni"])
def test_set_turns_cni_off(systemd: Path, words: str) -> None:
    """Without a value, the daemon would keep the networks that it has installed."""
    systemd.write_text('TULLE_OPTIONS="--cni"\n')
    assert run(TULLE, ["set", *words.split()]) == 0
    assert service_settings.variables() == {"TULLE_OPTIONS": "", "TULLE_CNI": "0"}


@pytest.mark.parametrize("option", ["--socket", "--state-dir"])
@pytest.mark.parametrize("line", ["set --no-dns", "set", "up"])
def test_the_service_is_not_mistaken_for_another_daemon(
    systemd: Path, line: str, option: str, capsys: pytest.CaptureFixture[str]
) -> None:
    other = systemd.with_name("other")
    systemd.write_text('TULLE_PASSWORD="swordfish"\n')
    assert run(TULLE, [*line.split(), option, str(other)]) == 1
    assert f"only for the service, which does not use {other}" in capsys.readouterr().err
    assert service_settings.variables() == {"TULLE_PASSWORD": "swordfish"}
    service_settings.change_settings({"TULLE_OPTIONS": f"{option} {other}"})
    assert run(TULLE, [*line.split(), option, str(other)]) == 0


@pytest.mark.parametrize("line", ["init", "join 192.0.2.1"])
def test_a_stopped_host_is_not_new(systemd: Path, line: str, capsys: pytest.CaptureFixture[str]) -> None:
    systemd.with_name("state").mkdir()
    (systemd.with_name("state") / "tulle.db").touch()
    assert run(TULLE, line.split()) == 1
    assert "in a cluster already, and its daemon is not running: `tulle up`" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["", "another password"])
def test_join_replaces_stored_credentials_only_if_it_is_admitted(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    systemd.write_text('TULLE_PASSWORD="former"\n')
    file = systemd.with_name("new-password")
    file.write_text("swordfish\n")
    monkeypatch.setattr("tulle.cli.setup.new_host.DEFAULT_STATE_DIR", service.DEFAULT_STATE_DIR)
    monkeypatch.setattr("tulle.cli.setup.new_host.wait_for_admission", lambda _: reason)
    monkeypatch.setattr(service, "shut_down", lambda _: 0)
    assert run(TULLE, ["join", "--password-file", str(file), "192.0.2.1"]) == (1 if reason else 0)
    assert service_settings.variables() == (
        {"TULLE_PASSWORD": "former"} if reason else {"TULLE_PEERS": "192.0.2.1"}
    )
    assert Path(service.DEFAULT_STATE_DIR, "password").exists() == (not reason)


def test_options_with_which_the_daemon_does_not_start_are_undone(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    systemd.write_text('TULLE_MTU="1400"\n')
    started_with = []

    def restart() -> None:
        started_with.append(service_settings.variables())
        if "TULLE_METRICS_ADDR" in started_with[-1]:
            raise UserError("the address is in use")

    monkeypatch.setattr(systemctl, "restart", restart)
    assert run(TULLE, ["set", "--metrics-addr", "127.0.0.1:6782", "--mtu", "9000"]) == 1
    assert "restored, because the address is in use" in capsys.readouterr().err
    assert started_with[-1] == service_settings.variables() == {"TULLE_MTU": "1400"}


@pytest.mark.parametrize("line", ["up", "join 192.0.2.1"])
def test_a_new_host_does_not_start_unauthenticated(
    systemd: Path, line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(TULLE, line.split()) == 1
    assert "`tulle host invite`" in capsys.readouterr().err
    assert not list(systemd.parent.iterdir())


@pytest.mark.parametrize(
    "left", ['TULLE_PEERS="192.0.2.1"\n', 'TULLE_NO_BYPASS="1"\n', "TULLE_PEERS=compass:6783\n"]
)
def test_up_needs_credentials_on_a_new_host(
    systemd: Path, left: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """``cluster leave`` removes the password, and keeps the peers and options."""
    systemd.write_text(left)
    assert run(TULLE, ["up"]) == 1
    assert "in no cluster yet" in capsys.readouterr().err
    assert list(systemd.parent.iterdir()) == [systemd]


@pytest.mark.gate
@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "status"),
    [
        ("", 1),
        ("TULLE_STATE_DIR={state}/\n", 0),
        ('TULLE_OPTIONS="--state-dir {state}"\n', 0),
        ('TULLE_STATE_DIR={state}\nTULLE_OPTIONS="--state-dir=/srv/tulle"\n', 1),
    ],
)
def test_init_writes_the_password_only_where_the_service_reads_it(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, settings: str, status: int
) -> None:
    state = systemd.with_name("state")
    systemd.write_text(settings.format(state=state))
    assert run(TULLE, ["init", "--state-dir", str(state)]) == status
    assert (state / "password").exists() == systemd.with_name("tulle.service").exists() == (status == 0)


def test_an_unusable_backup_enables_no_service(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(systemctl, "run", answering("", failing=("is-enabled", "is-active")))
    state = systemd.with_name("state")
    state.mkdir()
    (state / "tulle.db").touch()
    assert run(TULLE, ["up"]) == 1
    assert "tulle.db cannot be used (it is empty)" in capsys.readouterr().err
    assert list(systemd.parent.iterdir()) == [state]


@pytest.mark.slow
@pytest.mark.parametrize("saved", ["{}\r", "\ufeff{}\r\n", " '{}'\n"], ids=repr)
def test_a_join_token_from_a_windows_file_works(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, saved: str
) -> None:
    stored = []
    monkeypatch.setattr(
        systemctl, "restart", lambda: stored.append(service_settings.variables()["TULLE_INVITATION"])
    )
    monkeypatch.setattr("tulle.cli.setup.new_host.wait_for_admission", lambda _: "")
    monkeypatch.setattr("tulle.cli.setup.new_host.DEFAULT_STATE_DIR", str(systemd.with_name("state")))
    token = Invitation(PeerName(1), bytes(32), bytes(16)).token()
    assert run(TULLE, ["join", "--invitation", saved.format(token), "192.0.2.1"]) == 0
    assert stored == [token]


@pytest.mark.parametrize("words", [["join"], ["daemon", "run"]], ids=" ".join)
@pytest.mark.parametrize("empty", ["", "\r"], ids=repr)
def test_an_empty_join_token_is_called_empty(
    systemd: Path, capsys: pytest.CaptureFixture[str], words: list[str], empty: str
) -> None:
    assert run(TULLE, [*words, "--invitation", empty, "192.0.2.1"]) != 0
    assert "the join token is empty" in capsys.readouterr().err
    assert not list(systemd.parent.iterdir())


def test_an_option_of_a_later_version_blocks_no_command_and_can_be_unset(
    systemd: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    systemd.write_text('TULLE_PASSWORD="swordfish"\nTULLE_BANDWIDTH_LIMIT="1G"\n')
    (problem,) = read_settings(systemd.read_bytes()).problems
    assert "`tulle set --unset bandwidth-limit`" in problem.text
    assert run(TULLE, ["set", "--mtu", "1300"]) == 0
    monkeypatch.setattr(systemctl, "run", answering("", failing=("is-enabled",)))
    assert run(TULLE, ["up"]) == 0
    assert run(TULLE, ["set", "--unset", "bandwidth-limit"]) == 0
    assert service_settings.variables() == {"TULLE_PASSWORD": "swordfish", "TULLE_MTU": "1300"}


@pytest.mark.parametrize("name", ["TULLE_PUBLISHED_PORT", "TULLE_JOIN_TOKEN", "TULLE_PASSPHRASE"])
def test_an_unknown_setting_that_may_guard_security_blocks_the_start(systemd: Path, name: str) -> None:
    systemd.write_text(f"{name}=443\n")
    assert install() == 1
    assert run(TULLE, ["set", "--unset", name]) == 0
    assert install() == 0


def starting(*shown: str) -> Callable[..., object]:
    """A systemctl whose unit is activating. ``show`` prints these texts in turn, and repeats the last."""
    texts = iter(shown)

    def respond(*words: str) -> object:
        text = next(texts, shown[-1]) if words[0] == "show" else "activating\n"
        return answering(text, failing=("is-active", "is-enabled"))(*words)

    return respond


@pytest.mark.gate
@pytest.mark.usefixtures("systemd")
@pytest.mark.parametrize(("responding", "status"), [(None, 0), (7, 0), (8, 1)])
def test_set_restarts_a_starting_service(
    monkeypatch: pytest.MonkeyPatch, responding: int | None, status: int
) -> None:
    """Process 8 was started by hand."""
    started_with = []
    monkeypatch.setattr(systemctl, "run", starting("MainPID=7"))
    monkeypatch.setattr(systemctl, "restart", lambda: started_with.append(service_settings.variables()))
    monkeypatch.setattr("tulle.api.client.Client.pid", lambda _: responding)
    assert run(TULLE, ["set", "--published-ports", "443"]) == status
    assert started_with == ([] if status else [{"TULLE_PUBLISHED_PORTS": "443"}])
    assert systemctl.is_in_use()


@pytest.mark.usefixtures("systemd")
@pytest.mark.parametrize("line", ["status", "status --check"])
@pytest.mark.parametrize(
    ("shown", "expected"),
    [
        (["ActiveState=failed\nStatusText=the port is in use"], "has failed: the port is in use; "),
        (["ActiveState=activating\nNRestarts=3", "StatusText=the port is in use"], "the port is in use"),
        (["ActiveState=activating\nResult=oom-kill"], "oom-kill"),
        (["ActiveState=activating\nNRestarts=0"], "the service is starting"),
        (["LoadState=masked"], "`systemctl unmask tulle`"),
    ],
)
def test_status_says_why_the_service_has_no_daemon(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    line: str,
    shown: list[str],
    expected: str,
) -> None:
    monkeypatch.setattr(systemctl, "run", starting(*shown))
    assert run(TULLE, line.split()) != 0
    assert expected in "".join(capsys.readouterr())


def test_a_masked_service_is_refused(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(systemctl, "run", answering("LoadState=masked"))
    assert install(mtu="1300") == 1
    assert "`systemctl unmask tulle`" in capsys.readouterr().err
    assert not list(systemd.parent.iterdir())


@pytest.mark.parametrize(
    ("command", "is_kept"),
    [
        ("/usr/bin/tulle launch --foreground", True),
        ("/usr/bin/nice -n 5 /usr/bin/tulle launch --foreground", True),
        ("/opt/start-tulle.sh", True),
        ("/opt/version-0.11/tulle launch --foreground", False),
    ],
)
def test_the_package_removes_only_another_installations_units(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, command: str, is_kept: bool
) -> None:
    unit, mask = systemd.with_name("tulle.service"), systemd.with_name("tulle-drain.service")
    unit.write_text(f"[Service]\nExecStart={command}\n")
    mask.symlink_to("/dev/null")
    monkeypatch.setattr(service, "_own_executable", lambda: str(service.PACKAGED))
    monkeypatch.setattr(systemctl, "run", answering(unit.read_text(), failing=("is-enabled", "is-active")))
    assert install() == 0
    assert (unit.exists(), mask.is_symlink()) == (is_kept, True)
    assert (service._executable_of_unit() == str(service.PACKAGED)) == is_kept


def test_a_written_unit_is_kept_once_it_is_edited(systemd: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "_own_executable", lambda: "/opt/first/tulle")
    assert install() == 0
    unit = systemd.with_name("tulle.service")
    edited = unit.read_text().replace("RestartSec=2", "RestartSec=9")
    unit.write_text(edited)
    monkeypatch.setattr(systemctl, "run", answering(edited))
    assert install() == 0
    service.uninstall()
    assert [file.read_text() for file in systemd.parent.glob("tulle*")] == [edited]
    monkeypatch.setattr(service, "_own_executable", lambda: "/opt/second/tulle")
    assert install() == 1


def test_set_refuses_an_option_that_contradicts_the_peers(systemd: Path) -> None:
    systemd.write_text("TULLE_PEERS=h2\n")
    assert run(TULLE, ["set", "--resume"]) == 2
    assert run(TULLE, ["set", "--resume", "--unset", "peers"]) == 0


def test_set_replaces_options_that_span_lines(systemd: Path) -> None:
    systemd.write_text('TULLE_OPTIONS="--mtu=1400\n  --no-proxy"\n')
    assert run(TULLE, ["set", "--mtu", "1300"]) == 0
    assert service_settings.variables() == {"TULLE_OPTIONS": "--no-proxy", "TULLE_MTU": "1300"}


@pytest.mark.usefixtures("systemd")
def test_down_fails_if_the_service_stays_enabled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "shut_down", lambda _: 0)
    monkeypatch.setattr(systemctl, "run", answering("ExecStart=/opt/start.sh", failing=("disable",)))
    assert run(TULLE, ["down"]) == 1


def test_ctrl_c_during_the_restart_restores_the_options(
    systemd: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(systemctl, "restart", Mock(side_effect=[KeyboardInterrupt, None]))
    assert run(TULLE, ["set", "--mtu", "9000"]) == 130
    assert systemd.read_text() == ""


def test_a_stopped_service_loses_the_trusted_subnets_of_cluster_encrypt(
    systemd: Path, monkeypatch: pytest.MonkeyPatch, tulle: Run
) -> None:
    monkeypatch.setattr(systemctl, "run", answering("", failing=("is-active",)))
    with closing(Store(systemd.parent / "state/tulle.db")) as store:
        store.commit([trusted_subnets_record("10.1.0.0/16")])
    for modified in (True, False):
        assert json.loads(tulle("set", "--json", "--unset", "trusted-subnets").out)["modified"] == modified
        assert service_settings.variables() == {"TULLE_OPTIONS": "--trusted-subnets ''"}


@pytest.mark.parametrize("directory", ["/tmp", "/var/tmp"])
def test_an_installation_that_the_service_cannot_see_is_refused(
    machine: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], directory: str
) -> None:
    monkeypatch.setattr(systemctl, "SYSTEMD", machine)
    monkeypatch.setattr(systemctl, "run", answering("", failing=("is-enabled", "is-active")))
    monkeypatch.setattr(kernel_features, "_missing", list)
    monkeypatch.setattr(service, "_installed_paths", lambda program: [f"{directory}/venv/bin/tulle"])
    assert install("192.0.2.1") == 1
    assert f"the service has its own {directory}" in capsys.readouterr().err
    assert not list(machine.iterdir())


def test_the_help_of_set_is_short_and_lists_the_ordinary_options(tulle: Run) -> None:
    text = tulle("set", "--help").out
    assert text.count("\n") < 60
    assert text.partition("Most used options:")[2].split()[0] == "--published-addresses"
    special = "--name --resume --no-pm-qos --plugin-v2 --bridge --interface --ipalloc-init"
    assert {flag.spelling for flag in FLAGS} - set(text.split()) == {
        "--password",
        "--invitation",
        *special.split(),
    }


@pytest.mark.parametrize(
    ("content", "mistake"),
    [
        (b"export TULLE_MTU=1300", "line 1: systemd ignores it; write TULLE_MTU=VALUE"),
        ("TULLE_MTU=1300".encode("utf-16"), "it is not UTF-8 text"),
        (b"TULLE_PUBLISHED_PORTS=80 # web only", "a comment needs a line of its own"),
    ],
)
def test_set_shows_the_mistakes_of_the_file(
    systemd: Path, capsys: pytest.CaptureFixture[str], content: bytes, mistake: str
) -> None:
    service_settings.SETTINGS.parent.mkdir(exist_ok=True)
    service_settings.SETTINGS.write_bytes(content)
    assert run(TULLE, ["set"]) == 0
    assert mistake in capsys.readouterr().err


def test_set_refuses_only_a_new_listener_that_would_stay_closed(
    systemd: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(TULLE, ["set", "--http-addr", ":7000"]) == 2
    assert "--insecure-listeners" in capsys.readouterr().err
    service_settings.change_settings({"TULLE_HTTP_ADDR": ":7000"})  # from before an upgrade
    assert run(TULLE, ["set", "--nickname", "h1"]) == 0
    assert run(TULLE, ["set", "--no-detect-tls"]) == 0  # this concerns only the API proxy
    assert run(TULLE, ["set", "--insecure-listeners"]) == 0
    assert run(TULLE, ["set", "--unset", "insecure-listeners"]) == 2


def test_set_lists_the_peers(systemd: Path, capsys: pytest.CaptureFixture[str]) -> None:
    service_settings.change_settings({"TULLE_PEERS": "h2 h3"})
    assert run(TULLE, ["set"]) == 0
    assert capsys.readouterr().out.splitlines()[1:] == ["peers   h2 h3"]
