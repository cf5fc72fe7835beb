"""The manual's Compose files are valid, its lists are complete, and the paths that it mentions exist."""

import re
from pathlib import Path
from typing import Any

import click
import manual_tables
import pytest
import yaml

from systems.stack import guide as stack_guide
from testlib import quick_start
from tulle import __version__
from tulle.cli.reference import context_of
from tulle.host.firewall import marks
from tulle.mesh.releases import OLDEST_PEER_NAME
from tulle.networks import options
from tulle.resources import labels, policy, port_forms
from tulle.sim import promises
from tulle.sim.promises import Promise

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
LABELS = {port_forms.LABEL, policy.LABEL, labels.HOSTS, labels.REPLICATED, labels.SINGLE_ADDRESS}


def blocks(page: Path, language: str) -> list[str]:
    return re.findall(rf"^ *```{language}\n(.*?)^ *```", page.read_text(), re.MULTILINE | re.DOTALL)


def prose(page: Path) -> str:
    return re.sub(r"```.*?```", "", page.read_text(), flags=re.DOTALL)


def projects() -> list[Any]:
    """The second-server guide shows its files before the move, so its changes are applied here."""
    texts = {page: blocks(page, "yaml") for page in PAGES} | {stack_guide.PAGE: [stack_guide.AFTER["shop"]]}
    documents = [(page, yaml.safe_load(text)) for page in PAGES for text in texts[page]]
    return [pytest.param(found, id=page.name) for page, found in documents if "services" in found]


@pytest.mark.parametrize("project", projects())
def test_compose_files_are_complete(project: dict[str, Any]) -> None:
    assert project["networks"]["default"]["driver"] in ("tulle", "tulle:latest")
    assert set(project["networks"]["default"].get("driver_opts", ())) <= set(options.ALL)
    for service in project["services"].values():
        assert service["image"]
        assert set(service.get("networks", ())) <= set(project["networks"])
        assert {name for name in service.get("labels", ()) if not name.startswith("traefik.")} <= LABELS
        sources = {volume.partition(":")[0] for volume in service.get("volumes", ())}
        assert {name for name in sources if not name.startswith(("./", "/"))} <= set(
            project.get("volumes", ())
        )


@pytest.mark.parametrize("project", projects())
def test_a_project_is_the_same_on_all_hosts(project: dict[str, Any]) -> None:
    if project["networks"]["default"]["driver"] != "tulle:latest":  # Swarm has stacks instead
        assert project["name"]


def test_the_quick_starts_services_start_again_after_a_reboot() -> None:
    services = yaml.safe_load(quick_start.COMPOSE_FILE)["services"].values()
    assert {service.get("restart") for service in services} == {"unless-stopped"}


def test_the_latest_release_has_its_upgrade_and_downgrade_commands() -> None:
    """The suites that run them are not part of CI."""
    changelog = ROOT / "CHANGELOG.md"
    assert f"upgrade ./tulle_{__version__}_amd64.deb" in "".join(blocks(changelog, "sh"))
    assert f"./tulle_{OLDEST_PEER_NAME}.0_amd64.deb" in "".join(blocks(ROOT / "docs" / "upgrades.md", "sh"))


def test_postgres_examples_can_start() -> None:
    """The image exits without a password, and from version 18 on refuses a volume at the former path."""
    services = [service for project in projects() for service in project.values[0]["services"].values()]
    databases = [service for service in services if service["image"].startswith("postgres")]
    assert databases
    for database in databases:
        assert database["image"] == "postgres:17"
        assert database["environment"]["POSTGRES_PASSWORD"] == "${DB_PASSWORD:?}"
    commands = [line for page in PAGES for block in blocks(page, "sh") for line in block.splitlines()]
    for command in commands:
        if re.search(r"\brun\b.* postgres", command):
            assert " postgres:17" in command
            assert "POSTGRES_PASSWORD=" in command


@pytest.mark.gate
def test_examples_are_safe_on_a_public_server() -> None:
    lines = [
        line for page in PAGES for block in blocks(page, "(?:sh|yaml|console)") for line in block.splitlines()
    ]
    opening = [line for line in lines if re.search(r"tulle\.publish|port add| ports: |-addr | -p \d", line)]
    assert opening
    assert [line for line in opening if not re.search(r"127\.0\.0\.1:|open to everybody", line)] == []
    # A literal password is public, and sudo drops an exported one.
    assert [line for line in lines if re.search(r'PASSWORD(=|: )"?[\w.]|-e TULLE_PASSWORD\b', line)] == []


def test_a_repeated_command_destroys_no_secret() -> None:
    """The shell empties a file even if the command then fails, and an owner key cannot be created again."""
    writes = [line for page in PAGES for line in re.findall(r"\(umask 077;.*>.*", page.read_text())]
    assert writes
    assert not [line for line in writes if "set -C;" not in line]


def test_all_labels_and_network_options_are_listed() -> None:
    page = (ROOT / "docs" / "configuration.md").read_text()
    assert {*LABELS, *options.ALL} - set(re.findall(r"`([\w.-]+)[`=]", page)) == set()


def test_each_option_has_the_variable_that_the_manual_derives() -> None:
    page = " ".join((ROOT / "docs" / "configuration.md").read_text().split())
    (exceptions,) = re.findall(r"Only (`--.*?) (?:has|have) none", page)
    command = context_of("daemon run").command
    without_variable = {
        option.opts[0]
        for option in command.params
        if isinstance(option, click.Option)
        and not option.hidden
        and option.envvar not in [f"TULLE_{name[2:].upper().replace('-', '_')}" for name in option.opts]
    }
    every_command_has = {"--json", "--socket", "--state-dir"}
    assert without_variable - every_command_has == set(re.findall(r"`(.+?)`", exceptions))


@pytest.mark.parametrize("page", manual_tables.TABLES)
def test_generated_tables_are_current(page: str) -> None:
    """If this fails: .venv/bin/python tests/unit/manual_tables.py"""
    assert (ROOT / "docs" / page).read_text() == manual_tables.updated(page)


def test_the_promises_are_the_invariants_of_the_simulator() -> None:
    section = (ROOT / "docs" / "dev" / "promises.md").read_text()
    rows = dict(re.findall(r"^\| `([a-z-]+)` \| (.+) \|$", section, re.MULTILINE))
    assert rows == {promise.label: promise.value for promise in Promise}
    assert f"become {promises.OVERLOADED:g} s" in section
    readme = " ".join((ROOT / "README.md").read_text().split())
    assert f"fail over within {promises.FAILOVER:g} seconds" in readme
    limits = " ".join((ROOT / "docs" / "failover.md").read_text().split())
    assert f"connections within {promises.FAILOVER:g} s" in limits
    assert all(f"within {promises.WAN_FAILOVER:g} s" in page for page in (readme, limits))
    assert all(f"promises only {promises.OVERLOADED:g} s" in page for page in (readme, limits))
    assert Promise.NO_PLAINTEXT.value in " ".join((ROOT / "docs" / "security.md").read_text().split())


def test_source_files_in_the_developer_pages_exist() -> None:
    directories = ("src", "tests", "lab", "bench")
    files = [str(path) for directory in directories for path in (ROOT / directory).rglob("*.[pchs]*")]
    pages = "\n".join(page.read_text() for page in (ROOT / "docs" / "dev").glob("*.md"))
    mentioned = set(re.findall(r"`([a-z_/]+\.(?:py|c|h|sh))`", pages))
    assert {name for name in mentioned if not any(file.endswith(f"/{name}") for file in files)} == set()


def test_the_data_path_page_lists_all_programs_maps_and_marks() -> None:
    page = (ROOT / "docs" / "dev" / "datapath.md").read_text()
    source = "".join(path.read_text() for path in (ROOT / "src/tulle/host/bpf").glob("*.[ch]"))
    programs = re.findall(r'^SEC\("\w+"\)\nint (\w+)', source, re.MULTILINE)
    maps = re.findall(r'(\w+) SEC\(".maps"\)', source)
    first_cells = re.findall(r"^\| ([^|]+)", page.partition("### eBPF")[2], re.MULTILINE)
    assert set(re.findall(r"`(\w+)`", "".join(first_cells))) == {*programs, *maps}
    for name, value in vars(marks).items():
        is_mark = isinstance(value, int) and value != marks.MASK and not value & ~marks.MASK
        if is_mark and not name.startswith("_"):
            assert f"| `{name}` | {value:#x} |" in page


def test_the_quick_start_begins_like_the_readme() -> None:
    setup = "".join(blocks(ROOT / "README.md", "sh"))
    assert all(f"{quick_start.command(start)} " in setup for start in ("tulle init", "tulle host add"))


def test_links_have_a_target_in_the_repository() -> None:
    """With the anchors that GitHub makes of headings. The build of the site checks its own."""
    for page in {*PAGES, *ROOT.glob("*.md")}:
        for path, anchor in re.findall(r"\]\(([^)#:]*)(?:#([\w-]+))?\)", prose(page)):
            target = page.parent / path if path else page
            assert target.exists(), page
            if anchor:
                headings = re.findall(r"^#+ (.*)$", prose(target).lower(), re.MULTILINE)
                assert anchor in [re.sub(r"[^\w -]", "", text).replace(" ", "-") for text in headings], page


def test_pages_need_no_site_generator() -> None:
    only_for_mkdocs = re.compile(r"--8<--|^!!! |\{ \.\w", re.MULTILINE)
    assert [page for page in PAGES if only_for_mkdocs.search(page.read_text())] == []


def test_the_pages_link_to_all_example_files() -> None:
    """Other tests run the files."""
    linked = {name for page in PAGES for name in re.findall(r"examples/([\w.-]+)\)", prose(page))}
    assert {file.name for file in (ROOT / "docs" / "examples").glob("*.*")} == linked


def test_the_readme_is_short() -> None:
    assert len((ROOT / "README.md").read_text().split()) <= 800


def test_warnings_are_rare_enough_to_be_read() -> None:
    """Before you add one, try to change the default that makes it necessary."""
    warnings = [line for page in PAGES for line in prose(page).splitlines() if line.startswith("> **")]
    assert 0 < len(warnings) <= 12
