"""The command ``project up``: asks the daemon which services belong here, and has Compose start them."""

import os
import shlex
import subprocess
import sys
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from tulle.cli.project import container_files, docker, networks
from tulle.cli.session import Session, json_option, note, pass_session, say, say_json, say_table, text_output
from tulle.errors import UserError
from tulle.host.system.paths import path_exists
from tulle.resources.containers.compose_spec import PlacementBody
from tulle.resources.containers.placement import Plan, Rule
from tulle.resources.labels import REPLICATED, SERVICE
from tulle.text import some_of

_GLOBAL_WITH_VALUE = (
    *("-f", "--file", "-p", "--project-name", "--profile", "--env-file", "--project-directory"),
    *("--ansi", "--parallel", "--progress"),
)
_GLOBAL = (*_GLOBAL_WITH_VALUE, "--all-resources", "--compatibility")
"""The options that Compose expects before ``up``."""
_WITH_VALUE = (
    *_GLOBAL_WITH_VALUE,
    *(
        "--pull",
        "--scale",
        "-t",
        "--timeout",
        "--wait-timeout",
        "--attach",
        "--no-attach",
        "--exit-code-from",
    ),
)
_DELETING = "-y", "--yes", "-V", "--renew-anon-volumes"
"""With these options, Compose deletes a changed volume, or abandons an anonymous one."""
_RECREATING = "--force-recreate", "--always-recreate-deps", "--no-recreate"
_FILE_NAMES = "compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"


class Arguments(NamedTuple):
    """The user's arguments for Compose, which may come in any order.

    ``common`` are the options that must precede ``up``, and ``options`` those that follow it. Each option is
    a tuple of its name, and its value if it has one. For example, ``web --build -f a.yaml`` gives::

        common=[("-f", "a.yaml")], options=[("--build",)], services=["web"]

    ``program`` is the command that runs Compose.
    """

    common: list[tuple[str, ...]]
    options: list[tuple[str, ...]]
    services: list[str]
    program: tuple[str, ...] = docker.PLUGIN

    @classmethod
    def parse(cls, words: Sequence[str]) -> Arguments:
        parsed, rest = cls([], [], []), iter(words)
        for word in rest:
            if not word.startswith("-"):
                parsed.services.append(word)
                continue
            for option in _split(word):
                if len(option) == 1 and option[0] in _WITH_VALUE:  # its value is the next word
                    if (value := next(rest, None)) is None:
                        raise click.UsageError(f"{option[0]} needs a value")
                    option = option[0], value
                if option[0] in _DELETING or (option[0] == "--scale" and option[1].endswith("=0")):
                    raise click.UsageError(
                        f"{' '.join(option)} can delete data; use it only with plain Compose"
                    )
                if option in (("-f", "-"), ("--file", "-")):
                    raise click.UsageError("the Compose file is read twice, so it cannot be standard input")
                (parsed.common if option[0] in _GLOBAL else parsed.options).append(option)
        return parsed

    def values(self, *names: str) -> list[str]:
        """The values of the ``common`` options with any of these names."""
        return [option[1] for option in self.common if option[0] in names]

    def compose(self) -> list[str]:
        """The start of a Compose command, up to its subcommand."""
        return [*self.program, *(word for option in self.common for word in _words(option))]

    def up(self, services: Sequence[str]) -> list[str]:
        """The Compose command that starts only these services. It omits ``--scale`` for other services,
        because Compose would fail."""

        def scales_other_service(option: tuple[str, ...]) -> bool:  # as in ("--scale", "web=3")
            return option[0] == "--scale" and option[1].partition("=")[0] not in services

        kept = (option for option in self.options if not scales_other_service(option))
        options = [word for option in kept if option != ("-d",) for word in _words(option)]
        return [*self.compose(), "up", "-d", "--no-deps", *options, *services]

    def without(self, *names: str) -> Arguments:
        return self._replace(options=[option for option in self.options if option[0] not in names])

    def recreate(self, services: Sequence[str]) -> list[str]:
        """The Compose command that replaces these services' containers. A later ``up`` starts the new ones,
        after their dependencies."""
        kept = self.without(*_RECREATING, "--wait", "--wait-timeout", "--no-start")
        return kept._replace(options=[*kept.options, ("--force-recreate",), ("--no-start",)]).up(services)

    def commands(self, services: Sequence[str], waiting: Collection[str] = ()) -> list[list[str]]:
        """The Compose commands that bring these services up, in their order.

        Compose applies ``--force-recreate`` to the services on its command line, but not to their
        dependencies. ``up`` must list those too, so the services of the user are then recreated separately.
        The ``waiting`` services are left to ``up``, because Compose cannot create them separately.
        """
        recreating = {option for option in self.options if option[0] in _RECREATING}
        forced = [name for name in services if name in self.services or not self.services]
        if recreating != {("--force-recreate",)} or len(forced) == len(services):
            return [self.up(services)] if services else []
        start = self.without("--force-recreate").up(services)
        forced = [name for name in forced if name not in waiting]
        return [self.recreate(forced), start] if forced else [start]


def _split(word: str) -> list[tuple[str, ...]]:
    """The options in one word, such as "--pull=never" or "-dt5", each with its value if the word has it."""
    if word.startswith("--"):
        return [tuple(word.split("=", 1))]
    name, rest = word[:2], word[2:]
    if rest and (name in _WITH_VALUE or rest.startswith("=")):
        return [(name, rest.removeprefix("="))]
    return [(name,), *(_split(f"-{rest}") if rest else ())]


def _words(option: tuple[str, ...]) -> tuple[str, ...]:
    """An option as Compose's arguments. A switch takes its value only after "=", as in "--build=false"."""
    return option if option[0] in _WITH_VALUE else ("=".join(option),)


@click.command(context_settings={"ignore_unknown_options": True})
@click.option("--dry-run", is_flag=True, help="Only print the placement, and the plain Compose commands.")
@json_option()
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[COMPOSE_OPTION]... [SERVICE]...")
@pass_session
def up(session: Session, dry_run: bool, as_json: bool, words: tuple[str, ...]) -> int:
    """Start or update the services of a Compose project that belong to this host, and leave out the rest.

    Run it in the project's directory, on each host. A service runs where its data is; or else on the hosts in
    its label tulle.hosts; or else here if you specify it as SERVICE; or else where it has run before. A new
    service starts on one host.

    Compose's options, such as -f, -p, --profile, --build and --wait, and its exit status pass through.
    """
    arguments = Arguments.parse(words)
    with ThreadPoolExecutor() as pool:  # Docker's commands take most of the time, so they overlap
        is_local = pool.submit(docker.require_local_engine)
        configs = _configs(arguments, pool)
        is_local.result()
        # Looking for Compose takes as long as running it, so that is done only after a failure.
        if configs[0].returncode and (program := docker.compose_command()) != arguments.program:
            arguments = arguments._replace(program=program)
            configs = _configs(arguments, pool)
        if failed := [each for each in configs if each.returncode]:
            note(failed[0].stderr.rstrip())
            return 1
        project, selected = _read_project(arguments, [each.stdout for each in configs])
        specs = pool.submit(project.specs)
        found = networks.existing(project)
    body = PlacementBody(
        project=project.name,
        directory=project_directory(arguments),
        services=specs.result(),
        named=arguments.services,
        preview=dry_run,
    )
    whole_plan = _placement(session, body)
    plan = _only(selected, whole_plan)
    scaled_to_zero = [name for name in selected if project.services[name].is_scaled_to_zero]
    here = [each.service for each in plan.services if each.is_here and each.service not in scaled_to_zero]
    if bridges := networks.kept_bridges(project, found, here):
        raise UserError(
            f"Compose would keep the old bridge {some_of(bridges)}, which other hosts cannot reach; first run"
            f" `{shlex.join([*arguments.compose(), 'down'])}`, which deletes the containers' files outside"
            " named volumes and bind mounts. Nothing was changed"
        )
    if warnings := networks.check_bridges(project, found, whole_plan, here):
        plan = msgspec.structs.replace(plan, warnings=[*plan.warnings, *warnings])
    commands = arguments.commands(here, _waiting_sidecars(project, here) if arguments.services else ())
    with text_output(as_json):
        _show(plan, scaled_to_zero, commands, dry_run)
        _explain_left_out(project.name, plan, arguments.services)
    status = 0
    removed = [replica.name for replica in plan.remove]  # a dry run reports what it would remove
    if not dry_run:
        status = _run(commands, as_json)
        if here and status >= 0 and (nameless := networks.without_service_name(project, here)):
            status = _run(_renaming(arguments, project, here, nameless), as_json)
        removed = _remove_replaced(session, body, selected) if plan.remove and not status else []
    if as_json:
        services = msgspec.to_builtins(plan.services)
        say_json({"project": project.name, "services": services, "commands": commands, "removed": removed})
    return status if status >= 0 else 128 - status  # -N means signal N, which shells report as 128 + N


def _run(commands: Sequence[Sequence[str]], as_json: bool) -> int:
    """Run Compose commands until one fails. Returns the exit status."""
    for command in commands:
        if status := subprocess.run(command, stdout=sys.stderr if as_json else None, check=False).returncode:
            return status
    return 0


def _waiting_sidecars(project: docker.Project, here: Sequence[str]) -> set[str]:
    """The sidecars of the services that have no container yet. They get new containers with them."""
    if not project.sidecars(here):
        return set()
    existing = {each.label(SERVICE) for each in docker.containers_of(project.name, docker.Container)}
    return project.sidecars(set(here) - existing)


def _renaming(
    arguments: Arguments, project: docker.Project, here: Sequence[str], nameless: set[str]
) -> list[list[str]]:
    """The Compose commands that recreate the containers that have lost their service names.

    Raises UserError if that could delete data, or if the user has forbidden it.
    """
    services = sorted(nameless)
    problem = f"Compose has left {some_of(services)} without service names on a changed network"
    remedy = f"run this command again with `--force-recreate {shlex.join(services)}`"
    if ("--no-recreate",) in arguments.options:
        raise UserError(f"{problem}; {remedy} instead of --no-recreate")
    replaced = nameless | project.sidecars(nameless).intersection(here)  # Compose recreates sidecars too
    if files := [
        f"of {container.shown} in {some_of(paths)}"
        for container in docker.containers_of(project.name, docker.Container)
        if container.label(SERVICE) in replaced and (paths := container_files.possible_data(container))
    ]:
        raise UserError(f"{problem}; {remedy}, which deletes the files {', and '.join(files)}")
    note(f"{problem}, so the containers are recreated")
    return [arguments.recreate(services), arguments.without(*_RECREATING).up(here)]


def _configs(arguments: Arguments, pool: ThreadPoolExecutor) -> list[subprocess.CompletedProcess[str]]:
    """Run `compose config` for the whole project, and for the user's services if there are any.

    Only the run with their names has the profiles that they enable. Only the run without names has the other
    services, which may share volumes with them.
    """
    config = [*arguments.compose(), "config", "--format", "json"]
    selections = [[], arguments.services] if arguments.services else [[]]
    return list(pool.map(lambda named: docker.run(*config, *named, check=False), selections))


def _read_project(arguments: Arguments, configs: Sequence[str]) -> tuple[docker.Project, list[str]]:
    """The project, and the services that `up` would start. ``configs``: the outputs of ``_configs``."""
    projects = list(map(docker.Project.parse, configs))
    whole, selected = projects[0], projects[-1]
    merged = docker.Project(
        name=whole.name,
        services=selected.services | whole.services,
        volumes=whole.volumes | selected.volumes,
        networks=whole.networks | selected.networks,
    )
    if not any(option[0] == "--no-deps" for option in arguments.options):
        return merged, list(selected.services)  # ``config`` has added their dependencies
    return merged, arguments.services or list(selected.services)


def project_directory(arguments: Arguments) -> str:
    """Where Compose has the project, which ``config`` does not print. Symbolic links stay, as in Compose."""
    current = os.environ.get("PWD", "")
    if not (os.path.isabs(current) and os.path.isdir(current) and os.path.samefile(current, ".")):
        current = os.getcwd()
    if given := arguments.values("--project-directory"):
        return os.path.normpath(os.path.join(current, given[-1]))
    files = arguments.values("-f", "--file") or os.environ.get("COMPOSE_FILE", "").split(":")
    if files[0]:
        return os.path.dirname(os.path.normpath(os.path.join(current, files[0])))
    above = Path(current), *Path(current).parents
    return str(
        next((each for each in above if any(path_exists(each / name) for name in _FILE_NAMES)), current)
    )


def _placement(session: Session, body: PlacementBody) -> Plan:
    """Ask the daemon where the project's services belong.

    The plan's ``remove`` lists this host's replicas of services that are ready on another host. With
    ``body.preview``, the daemon remembers nothing about the request.
    """
    try:
        return msgspec.convert(
            session.client.post("services", "placement", body=msgspec.to_builtins(body)), Plan
        )
    except UserError as error:
        raise UserError(f"{error}. Nothing was changed", error.status) from None


def _only(selected: Sequence[str], plan: Plan) -> Plan:
    return msgspec.structs.replace(
        plan,
        services=[each for each in plan.services if each.service in selected],
        remove=[replica for replica in plan.remove if replica.service in selected],
    )


def _show(
    plan: Plan, scaled_to_zero: Sequence[str], commands: Sequence[Sequence[str]], dry_run: bool
) -> None:
    for warning in plan.warnings:
        note(f"warning: {warning}")
    rows: list[tuple[str, str, str]] = []
    for each in plan.services:
        if each.service in scaled_to_zero:
            rows.append((each.service, "-", "left out: the Compose file scales it to 0"))
        else:
            hosts = ", ".join(f"{host} (here)" if host == plan.host else host for host in each.hosts)
            rows.append((each.service, hosts or "-", each.reason))
    say_table([("SERVICE", "HOST", "REASON"), *rows])
    if not commands:
        say("no service belongs to this host")
    if dry_run:
        for replica in plan.remove:
            say(f"would stop {replica.name}, because {replica.service} is ready on another host")
        for command in commands:
            say(shlex.join(command))


def _explain_left_out(project: str, plan: Plan, named: Sequence[str]) -> None:
    """Say what to do about a service that the user has specified, but that stays with its data."""
    for each in plan.services:
        if each.service in named and each.rule is Rule.DATA and not each.is_here:
            move = shlex.join(("tulle", "project", "move", project, each.service, "SSH_TARGET"))
            say(
                f"{each.service} does not start here, because it needs data on {some_of(each.hosts)}; run"
                f" `{move}` there to move it, or if each host should have its own data, give the services"
                f' that write it the label {REPLICATED}: "true"'
            )


def _remove_replaced(session: Session, body: PlacementBody, selected: Sequence[str]) -> list[str]:
    """Stop and remove the containers that belong on another host. Returns the names of the removed ones.

    It asks the daemon again, because the other host's replica may have failed while Compose ran.
    """
    replicas = _only(selected, _placement(session, msgspec.structs.replace(body, preview=True))).remove
    removed = []
    for replica in replicas:
        docker.run("docker", "stop", replica.id)
        reason = f"because {replica.service} is ready on another host"
        found = docker.inspect("container", [replica.id], docker.Container)
        if paths := [path for container in found for path in container_files.possible_data(container)]:
            if found[0].host_config.restart_policy.name == "always":  # Docker would start it at boot
                docker.run("docker", "update", "--restart=unless-stopped", replica.id)
            note(
                f"stopped {replica.name}, {reason}. It has files in {some_of(paths)};"
                f" `docker rm {replica.name}` deletes them"
            )
        else:
            docker.run("docker", "rm", replica.id)
            note(f"removed {replica.name}, {reason}")
            removed.append(replica.name)
    return removed
