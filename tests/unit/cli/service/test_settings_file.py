"""/etc/default/tulle is read as systemd does, and whatever gets lost there is reported."""

from pathlib import Path

import pytest

from cli.conftest import Run
from tulle.cli.service.settings_file import read_settings
from tulle.cli.setup import launch_password

AS_SYSTEMD: list[tuple[bytes, dict[str, str]]] = [
    (b"A=1\nB = 2  \n\n  C=3", {"A": "1", "B": "2", "C": "3"}),
    (b"A=1\r\nB=2\r\n", {"A": "1", "B": "2"}),
    (b"export A=1\nB=2\n", {"B": "2"}),
    (b"A: 1\nB=2\n", {"B": "2"}),
    (b"=5\nA=1\n", {"A": "1"}),
    (b"\xef\xbb\xbfA=1\nB=2\n", {"B": "2"}),
    (b"\xef\xbb\xbf# comment\nA=1\n", {"A": "1"}),
    (b"# Z\xfcrich\nnothing \xfc\nA=1\n", {"A": "1"}),
    (b"A=1\nB=m\xfcller\nC=2\n", {}),
    ("A=1\n".encode("utf-16"), {}),
    (b"A=secret # office\n", {"A": "secret # office"}),
    (b"A='secret' # office\nB=3", {"A": "secret# office", "B": "3"}),
    (b"A=1;B=2\n; x\nC=a#b", {"A": "1;B=2", "C": "a#b"}),
    (b'A="secret\nB=1\n', {"A": "secret\nB=1\n"}),
    (b"A='x\nB=2", {"A": "x\nB=2"}),
    (rb'A="a\b\$x\"y\\z" B' + b"\n", {"A": 'a\\b$x"y\\zB'}),
    (b"A='x' \"y\"z 'w'\n", {"A": "xyz 'w'"}),
    (b"A=a\"b c\"d\nB='it'\\''s'\n", {"A": 'a"b c"d', "B": "it''s'"}),
    (b"A=a \\\nb\nB=2\n", {"A": "a b", "B": "2"}),
    (b"A=a \\\r\nb\r\nB=2\r\n", {"A": "a ", "B": "2"}),
    (b"A=a\\ \nB= \\x y \\ \nC=x\\", {"A": "a ", "B": "x y  ", "C": "x"}),
    (b'A="x\r\ny"\r\nB=1', {"A": "x\r\ny", "B": "1"}),
    (b"A=a\x7fb\nB=\tx\ty\n", {"A": "a\x7fb", "B": "x\ty"}),
    (b"# hello \\\nA=x\nB=1\n", {"B": "1"}),
    (b'A=1\nA=""\n', {"A": ""}),
]
"""What a service of systemd 252 got from ``EnvironmentFile=`` with this content."""

LOST = [
    (b"export TULLE_PASSWORD=secret", "line 1: systemd ignores it; write TULLE_PASSWORD=VALUE"),
    (b"\nTULLE_PASSWORD: secret", "line 2: systemd ignores it, as it has no =; write TULLE_PASSWORD=VALUE"),
    (b"TULLE_PASSWORD secret", "as it has no ="),
    (b"\xef\xbb\xbfTULLE_PASSWORD=secret", "byte-order mark"),
    (b"TULLE_PASSWORD=secr\xebt", "line 1: it is not UTF-8 text"),
    ("TULLE_PASSWORD=secret".encode("utf-16"), "it is not UTF-8 text"),
    ("TULLE_PASSWORD=secret".encode("utf-16-le"), "it is not UTF-8 text"),
    (b"# hello \\\nTULLE_PASSWORD=secret", "hides the next line"),
    (b"WEAVE_PASSWORD=secret", "there is no setting WEAVE_PASSWORD; did you mean TULLE_PASSWORD?"),
    (b"tulle_password=secret", "there is no setting tulle_password"),
]
CHANGED = [
    (b"TULLE_PASSWORD=secret # office", "a comment needs a line of its own"),
    (b"TULLE_PASSWORD='secret' # office", "a comment needs a line of its own"),
    (b'TULLE_PASSWORD="secret\nTULLE_PEERS=h2', "quotation mark at the beginning of the value is not closed"),
    ("TULLE_PASSWORD=\u201csecret\u201d".encode(), "curly quotation mark"),
    ("TULLE_PASSWORD=se\u00a0cret".encode(), "invisible character"),
    (b"TULLE_PASSWORD=$(cat /etc/secret)", "which nothing expands"),
    (b'TULLE_PASSWORD="${secret}"', "remove it after `tulle cluster rotate`"),
    (b"TULLE_NICKNAME=web-${secret:-1}", "TULLE_NICKNAME refers to a variable"),
    (b"TULLE_OPTIONS='--nickname $(secret)'", "TULLE_OPTIONS refers to a variable"),
    (b"HTTPS_PROXY=$PROXY", "HTTPS_PROXY refers to a variable"),
    (rb"TULLE_PASSWORD=sec\ret", "removes the backslash"),
    (b'TULLE_PASSWORD="sec\r\nret"', "line end of Windows"),
    (b"TULLE_PEERS=h2\nTULLE_PEERS=''", "line 2: TULLE_PEERS is set a second time"),
    (b"TULLE_PEER=h2", "did you mean TULLE_PEERS?"),
]


@pytest.mark.parametrize(("data", "variables"), AS_SYSTEMD, ids=lambda value: repr(value)[:40])
def test_the_variables_are_those_of_systemd(data: bytes, variables: dict[str, str]) -> None:
    assert read_settings(data).variables == variables


@pytest.mark.parametrize(("data", "said"), [*LOST, *CHANGED], ids=lambda value: repr(value)[:40])
def test_a_setting_that_systemd_misreads_is_a_problem(data: bytes, said: str) -> None:
    (problem,) = read_settings(data).problems
    assert said in str(problem)
    assert "ecr" not in str(problem)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"TULLE_PEERS=''\nTULLE_PEERS=h2\nHTTP_PROXY=http://h3\n",
        b"TULLE_PASSWORD=\"a # b $c 'd'\"\r\nTULLE_PASSWORD_FILE=/x\r\n",
        "TULLE_PASSWORD=m\u00fcller#7\nTULLE_OPTIONS=--mtu 1400 --nickname 'a b'".encode(),
    ],
)
def test_ordinary_files_have_no_problem(data: bytes) -> None:
    assert read_settings(data).problems == []


HIDDEN = [
    b"TULLE_NICKNAME=Z\xfcrich\nTULLE_PASSWORD=secret",
    b"FOO='a\nTULLE_PASSWORD=secret\n",
    b'FOO="a\nTULLE_PASSWORD="secret"\n',
    b"TULLE_OPTION=--password-file /etc/secret",
]
"""A mistake in another line hides the password."""


@pytest.mark.gate
@pytest.mark.parametrize("data", [*(data for data, _ in LOST), *HIDDEN], ids=repr)
def test_the_service_never_starts_without_a_password_that_got_lost(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, data: bytes
) -> None:
    """So it is also after an edit and ``systemctl restart``. The status 2 keeps systemd from trying again."""
    (tmp_path / "settings").write_bytes(data)
    monkeypatch.setenv("TULLE_SETTINGS", str(tmp_path / "settings"))
    got = tulle("launch")
    assert (got.status, got.err.count("\n")) == (2, 1)
    assert got.err.startswith(f"tulle launch: the password is not set: {tmp_path}/settings: ")


def test_the_service_never_starts_a_cluster_of_its_own_when_the_peers_got_lost(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "settings").write_text("export TULLE_PEERS=192.0.2.1")
    monkeypatch.setenv("TULLE_SETTINGS", str(tmp_path / "settings"))
    got = tulle("launch", "--port", "0")
    assert (got.status, "the peers are not set: " in got.err) == (2, True)
    (tmp_path / "state").mkdir()
    (tmp_path / "state" / "tulle.db").touch()  # this host knows its peers
    got = tulle("launch", "--port", "0")
    assert "note: " in got.err
    assert "--port" in got.err


@pytest.mark.parametrize(
    ("content", "refused"),
    [
        ("TULLE_PASSWORD=secret", True),
        ("TULLE_OPTIONS='--password-file /etc/secret'", True),
        ("export TULLE_PASSWORD=secret", True),
        ("#TULLE_PASSWORD=secret\nTULLE_PASSWORD=\nTULLE_PEERS=h2", False),
        (None, False),
    ],
)
def test_a_launch_by_hand_does_not_forget_the_password_of_the_service(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: str | None, refused: bool
) -> None:
    """Only where both would be the same daemon. No daemon starts here: the port is wrong."""
    if content is not None:
        (tmp_path / "settings").write_text(content)
    monkeypatch.setattr(launch_password, "SETTINGS", tmp_path / "settings")
    assert "--port" in tulle("launch", "--port", "0").err
    monkeypatch.setattr(launch_password, "DEFAULT_SOCKET", str(tmp_path / "tulle.sock"))
    got = tulle("launch", "--port", "0")
    assert ("is for the service: start that with `tulle up`" in got.err) is refused
    assert "--port" in tulle("launch", "--port", "0", "--password", "x").err


def test_a_password_in_the_variable_of_the_other_personality_is_not_ignored(
    tulle: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WEAVE_PASSWORD", "secret")
    got = tulle("launch")
    assert (got.status, "WEAVE_PASSWORD has no effect" in got.err) == (2, True)
    assert "set TULLE_PASSWORD" in got.err


@pytest.mark.parametrize(
    "line",
    [
        "TULLE_PASSWORD='$Tr0ng'",
        "TULLE_PASSWORD='a$B${-`x'",
        "TULLE_HOSTNAME_REPLACEMENT='${name}'",
        "TULLE_OPTIONS='--hostname-replacement ${name}'",
    ],
)
def test_other_dollar_signs_are_no_mistake(line: str) -> None:
    assert read_settings(line.encode()).problems == []


def test_a_reference_blocks_no_command() -> None:
    """An upgraded host may use it, and `tulle up` must start that host."""
    assert not read_settings(b"TULLE_PASSWORD=$(cat f)").problems[0].blocks_commands


def test_no_bypass_is_not_taken_for_a_password(tulle: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TULLE_NO_BYPASS", "1")
    assert "--port" in tulle("launch", "--port", "0").err


@pytest.mark.parametrize(
    ("content", "named"),
    [
        ("TULLE_MTU=1400 # for the VPN", "TULLE_MTU: '1400 # for the VPN'"),
        ("TULLE_MTU=1400\nTULLE_OPTIONS=--mtu=large", "--mtu in TULLE_OPTIONS: 'large'"),
        ("TULLE_PEERS=192.0.2.1 # h1\nTULLE_OPTIONS=--no-dns", "TULLE_PEERS: '#'"),
        ("TULLE_PEERS=192.0.2.1\nTULLE_OPTIONS=--no-dns # x", "TULLE_OPTIONS: '#'"),
        ("TULLE_OPTIONS=--mut 1400", "TULLE_OPTIONS: No such option"),
        ("TULLE_NO_DNS=true # x", "Invalid value for '--no-dns' (env var: 'TULLE_NO_DNS')"),
        ("TULLE_PASSWORD_FILE=/nowhere # x", "TULLE_PASSWORD_FILE: cannot read"),
    ],
)
def test_an_invalid_value_is_reported_with_its_file_and_variable(
    tulle: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: str, named: str
) -> None:
    (file := tmp_path / "settings").write_text(content)
    variables = read_settings(content.encode()).variables
    for name, value in {**variables, "TULLE_SETTINGS": str(file)}.items():
        monkeypatch.setenv(name, value)
    got = tulle(
        "launch", *variables.get("TULLE_OPTIONS", "").split(), *variables.get("TULLE_PEERS", "").split()
    )
    assert got.status != 0
    assert f"{file}: {named}" in got.err.splitlines()[-1]
