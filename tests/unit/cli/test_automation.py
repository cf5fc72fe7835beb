"""What scripts rely on: list options, JSON for every change, and mistakes that are reported."""

from pathlib import Path

import click
import pytest

from tulle.cli.click_commands import Cli
from tulle.cli.command_tree import listed_commands
from tulle.cli.flags import FLAGS
from tulle.cli.program_name import TULLE
from tulle.cli.service.settings_file import read_settings
from tulle.config.options import FlagError, is_same, parse_options
from tulle.daemon.status.options import unapplied_options

LISTS = {
    "trusted_subnets": ("10.1.0.0/16", "2001:db8::/32"),
    "published_ports": ("80", "1000 - 2000"),
    "published_addresses": ("192.0.2.7", "10.0.0.0/24"),
    "non_masquerade_subnets": ("192.0.2.7", "10.0.0.0/8"),
    "proxy_listen": ("unix:///run/proxy.sock", "tcp://127.0.0.1:2375"),
    "peers": ("192.0.2.1", "h2:7000"),
}
WITHOUT_JSON = {"map", "logs", "completion", "help", "daemon wait", "simulate", "report"}
"""These change nothing, and neither do the verbs of ``proxy``."""


def test_all_list_options_are_tested() -> None:
    assert {flag.field for flag in FLAGS if flag.repeatable} == LISTS.keys() - {"peers"}


@pytest.mark.parametrize("separator", [",", " ", ", ", " ,\t"])
@pytest.mark.parametrize("field", LISTS)
def test_a_list_is_the_same_in_every_form(field: str, separator: str) -> None:
    items = LISTS[field]
    flags = {field: items, "kubernetes": field == "non_masquerade_subnets"}
    assert len(getattr(parse_options(flags), field)) == 2
    assert is_same(field, items, (separator.join(reversed(items)),))
    assert not is_same(field, items, items[:1])


@pytest.mark.parametrize("field", ["trusted_subnets", "published_addresses"])
def test_no_text_hides_in_the_zone_of_a_subnet(field: str) -> None:
    with pytest.raises(FlagError, match="; write"):
        parse_options({field: "2001:db8::%a;b/64"})


def test_every_command_that_changes_something_has_json() -> None:
    for name, _ in listed_commands():
        command: click.Command | None = Cli(TULLE)
        with click.Context(Cli(TULLE), info_name="tulle", obj=None) as root:
            for word in name.split():
                assert isinstance(command, click.Group)
                command = command.get_command(root, word)
        assert command is not None
        has_json = any("--json" in param.opts for param in command.params)
        assert has_json or name in WITHOUT_JSON or name.startswith("proxy "), name


@pytest.mark.parametrize(
    "name", ["tulle_mtu", "MTU", "mtu", "Tulle_Mtu", "TULE_MTU", "WEAVE_MTU", "TULLEMTU"]
)
def test_a_misspelt_variable_is_a_problem(name: str) -> None:
    (problem,) = read_settings(f"{name}=1300\n".encode()).problems
    assert problem.text == f"there is no setting {name}; did you mean TULLE_MTU?"


@pytest.mark.parametrize("name", ["NO_PROXY", "no_proxy", "https_proxy", "DOCKER_HOST", "LANG", "TZ", "PATH"])
def test_variables_of_other_software_are_no_problem(name: str) -> None:
    assert read_settings(f"{name}=x\n".encode()).problems == []


def test_status_has_unreadable_files_and_mistakes_in_the_settings(tmp_path: Path) -> None:
    (tmp_path / "cert.pem").touch()
    flags = {
        "resolv_conf": str(tmp_path),
        "tlscert": str(tmp_path / "cert.pem"),
        "tlskey": str(tmp_path / "key.pem"),
        "settings_problems": "line 1: there is no setting MTU",
    }
    directory, key, setting = map(str, unapplied_options(parse_options(flags)))
    assert directory.startswith(f"--resolv-conf is not usable: {tmp_path} cannot be read (it is a directory)")
    assert key.startswith(f"--tlskey is not usable: {tmp_path}/key.pem cannot be read (no such file")
    assert "line 1: there is no setting MTU" in setting
    assert unapplied_options(parse_options({})) == []
