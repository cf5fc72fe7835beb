"""Every value of a daemon's flag, valid or not, is accepted or refused in one line. No daemon starts."""

import grp
import json
import os
import socket
from typing import Any
from unittest.mock import Mock, patch

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cli.conftest import Run
from tulle.api.listen import TcpAddress
from tulle.cli.command_line import MISUSED
from tulle.cli.flags import FLAGS
from tulle.cli.setup import launch, launch_password
from tulle.config.options import LISTS, PARSERS, SWITCHES, FlagError, LaunchOptions, parse_options

pytestmark = [  # Python accepts these regular expressions, and announces that it may change their meaning
    pytest.mark.filterwarnings("ignore:Possible (nested )?set:FutureWarning"),
    pytest.mark.filterwarnings("ignore:bad character in group name:DeprecationWarning"),
]

USUAL = [
    *(
        "1",
        "true",
        "1400",
        "500ms",
        "80,443,1024-65535",
        "debug",
        "host2:6783",
        "02:00:00:00:00:01",
        "/run/x",
    ),
    *("192.0.2.1", "10.2.0.0/16", "127.0.0.1:6790", "[2001:db8::7]:6783", "2001:db8::/32", "consensus=3"),
]
UNUSUAL = [
    *(
        "",
        " ",
        "-1",
        "0",
        "65536",
        "4294967296",
        "9" * 5000,
        "0" * 5000 + "1",
        "1e3",
        "nan",
        "²",
        "٣",
        "80-",
        "9-1",
    ),
    *(
        ":0",
        ":000080000",
        ":" + "0" * 5000 + "80",
        ":000080" + "0" * 5000,
        "[",
        "[::1",
        "::",
        "fe80::1%",
        "a..b",
    ),
    *(
        "10.2.0.1/16",
        "10.0.0.0/33",
        "0.0.0.0/0",
        "::/129",
        "tcp://10.96.0.1:6781",
        "unix://",
        "/" + "x" * 200,
    ),
    *(
        "seed=",
        "seed=::1,::1",
        "(",
        "a{99999999999}",
        "(?a)(?u)",
        "(" * 5000,
        "a\nb",
        "\x1b[2J",
        "\udcff",
        "--port",
    ),
]
FIELDS = [*(flag.field for flag in FLAGS), "peers", "socket", "state_dir"]
KNOWN = st.sampled_from([*USUAL, *UNUSUAL])
VALUES = st.one_of(
    st.sampled_from(USUAL),
    KNOWN,
    st.tuples(KNOWN, st.sampled_from(",:/-=%#"), KNOWN).map("".join),
    st.text(st.characters(codec="utf-8", exclude_characters="\0"), max_size=20),
)


@pytest.fixture(autouse=True)
def started(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Takes the place of the daemon's start. No name is resolved."""
    start = Mock()
    monkeypatch.setattr(launch, "_launch", start)
    monkeypatch.setattr(launch_password, "SETTINGS", os.devnull)
    monkeypatch.setattr(grp, "getgrnam", {"debug": Mock(gr_gid=7)}.__getitem__)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: pytest.fail("a name was resolved"))
    return start


def assert_usable(options: LaunchOptions) -> None:
    """System calls raise OverflowError for larger numbers."""
    listeners = (options.http_addr, options.status_addr, options.metrics_addr, options.dns_listen_address)
    for address in (*listeners, *options.proxy_listen):
        assert not isinstance(address, TcpAddress) or 0 < address.port < 1 << 16
    assert 0 <= (options.status_group or 0) < (1 << 32) - 1


@pytest.mark.parametrize("field", [*PARSERS, *LISTS, SWITCHES[0]])
def test_each_known_value_of_a_flag_is_parsed_or_refused(field: str) -> None:
    for value in (*USUAL, *UNUSUAL):
        try:
            assert_usable(parse_options({field: [value] if field in LISTS else value}))
        except FlagError as error:
            assert (error.flag, bool(error.text)) == (field, True)  # noqa: PT017 - both outcomes are fine


@settings(max_examples=80, derandomize=True, suppress_health_check=list(HealthCheck))
@given(
    command=st.sampled_from(["launch", "daemon run"]),
    chosen=st.dictionaries(st.sampled_from(FIELDS), VALUES, min_size=1, max_size=2),
    as_variables=st.booleans(),
)
def test_each_command_line_starts_the_daemon_or_is_refused_in_one_line(
    tulle: Run, started: Mock, command: str, chosen: dict[str, str], as_variables: bool
) -> None:
    values = {field: value for field, value in chosen.items() if field != "peers"}
    flags = [f"--{field.replace('_', '-')}={value}" for field, value in values.items()]
    variables = {f"TULLE_{field.upper()}": value for field, value in values.items()}
    peers = ["--", chosen["peers"]] if "peers" in chosen else []
    started.reset_mock()
    with patch.dict(os.environ, variables if as_variables else {}):
        got = tulle(*command.split(), *([] if as_variables else flags), *peers)
    errors = [line for line in got.err.splitlines() if not line.startswith("note: ")]
    if got.status == 0:
        assert errors == []
        received: dict[str, Any] = json.loads(json.dumps(started.call_args.args[1]))
        assert_usable(parse_options(received))
        return
    assert (got.status, got.out, len(errors), started.called) == (MISUSED, "", 1, False), got.err
    reason = errors[0].rpartition(" (see ")[0].lower().replace("-", "_").replace(" ", "_")
    assert any(field.removesuffix("s") in reason for field in chosen), "the error names no given flag"
