"""Finds what ``project move`` would copy, and refuses a move that would leave data behind or fail halfway.

An *item* is a named volume or a project directory that is copied. The ``members`` are the containers that
move. Each refusal is a UserError that says what to do.

A member's mount is one of three kinds:

- ``is_written``: the container keeps data there, which must be copied.
- ``is_read_only``: it is not copied, so the target must have it already.
- Neither: it is for what each host may have for itself, such as logs.
"""

import os
import shlex
import shutil
from collections import Counter
from collections.abc import Sequence
from pathlib import Path, PurePath

import msgspec
from msgspec import structs

from tulle.cli.project import docker, file_tree
from tulle.cli.project.docker import Container
from tulle.cli.project.move_values import Image, Item, Location, Service, Source, Target
from tulle.control_characters import shell_word
from tulle.errors import UserError
from tulle.host.containers.local_data import has_files
from tulle.host.system.paths import path_exists
from tulle.resources.containers.compose_spec import Member, MountedData, MountSpec
from tulle.resources.containers.data_stores import is_scratch
from tulle.resources.containers.host_label import is_listed
from tulle.resources.containers.record import Storage
from tulle.resources.labels import HOSTS, PROJECT, REPLICATED, SERVICE
from tulle.text import some_of

SPARE_BYTES = 64 << 20
"""What must stay free on the target, so that the copy does not fill the disk on which the daemon writes."""
_DEFAULT_FILES = {
    f"{stem}{override}.{suffix}"
    for stem in ("compose", "docker-compose")
    for override in ("", ".override")
    for suffix in ("yaml", "yml")
}


class _Image(msgspec.Struct, frozen=True, rename="pascal"):
    id: str
    created: str = ""
    config: docker.Process | None = None
    layers: dict[str, object] = msgspec.field(name="RootFS", default_factory=dict)


# -- the source ----------------------------------------------------------------------------------------------


def check_ownership(members: Sequence[Member]) -> None:
    """Refuse to move a service that also writes to a separate copy of another host's volume. That copy is
    stale, and the move must not make it the real one."""
    for member in members:
        for mount in member.mounts:
            if mount.is_written and mount.is_foreign:
                raise UserError(
                    f"{member.service} writes to {mount.volume.shown}, but another host owns that data;"
                    f" `tulle project ls` lists the owners. Remove that mount from {member.service} first"
                )


def survey_source(project: str, members: Sequence[Member]) -> Source:
    """Find what must be copied for ``members``, the containers that move, and check that it can be."""
    containers = {
        each.id: each for each in docker.inspect("container", [each.id for each in members], Container)
    }
    if len(containers) < len(members) or not members:
        raise UserError("the containers have just changed; try again")
    for member in members:
        if member.is_replicated and not all(mount.is_read_only for mount in member.mounts):
            raise UserError(
                f"{member.service} has the label {REPLICATED}, so each host has its own data; start it on the"
                f" target with `tulle project up {shell_word(member.service)}` instead"
            )
    check_anonymous_volumes(members)
    location = _location_of(containers[members[0].id])
    if not os.path.isdir(location.directory):
        raise UserError(
            f"the directory of {project}, {location.directory}, is not on this host; copy it there"
        )
    volumes, directories = _written_data(members, location)
    items = [_volume_item(volume) for volume in docker.inspect("volume", volumes, docker.DockerVolume)]
    items += [Item(directory=str(directory)) for directory in directories]
    paths = paths_of(items, location)
    for user in users_of(paths):
        if user.label(PROJECT) != project:
            raise UserError(
                f"the container {user.shown}, which is not part of {project}, mounts the same data and would"
                " keep the outdated copy; remove that container first"
            )
        if user.state.running and user.id not in containers:
            raise UserError(
                f"{user.shown} uses the same data, and would not move with it; stop that container"
            )
    services = {each.service: _existing(containers[each.id], location) for each in members}
    read_volumes = {
        mount.volume.key
        for member in members
        for mount in member.mounts
        if mount.is_read_only and mount.volume.storage is Storage.NAMED and has_files(mount.source)
    }
    return Source(
        location=location,
        services=services,
        containers=sorted(container.shown for container in containers.values()),
        items=[
            structs.replace(item, size=file_tree.size(path)) for item, path in zip(items, paths, strict=True)
        ],
        inputs=sorted(read_volumes.difference(volumes)),  # not copied, so the target must have filled its own
        ports=sorted({port for container in containers.values() for port in container.host_ports}),
    )


def _written_data(members: Sequence[Member], location: Location) -> tuple[list[str], list[PurePath]]:
    """The named volumes and the project directories in which the members keep data, both sorted.

    A directory inside another of these directories is left out, because it is copied with that one.
    """
    found = [
        _item(each.service, mount, location) for each in members for mount in each.mounts if mount.is_written
    ]
    volumes = sorted({item.volume for item in found if item and item.volume})
    directories = {PurePath(item.directory) for item in found if item and item.directory}
    return volumes, [each for each in sorted(directories) if directories.isdisjoint(each.parents)]


def check_anonymous_volumes(members: Sequence[Member]) -> None:
    """Refuse data that is in an anonymous volume or in a data store's container, because it cannot be copied.

    An empty anonymous volume may stay behind. A backup sidecar with the database's image has such a volume.
    """
    for member in members:
        for mount in member.mounts:
            is_lost_with_container = mount.is_written and mount.volume.storage is Storage.CONTAINER
            is_in_own_file_system = not mount.source  # of a data store's container, instead of a volume
            if is_lost_with_container and (is_in_own_file_system or has_files(mount.source)):
                raise UserError(
                    f"{member.service} has data that is only in its container ({mount.volume.shown}); give it"
                    " a named volume, and restore its data there first. If it is only a cache, remove its"
                    f" container, and run `tulle project up {shell_word(member.service)}` on the target"
                )


def _item(service: str, mount: MountedData, location: Location) -> Item | None:
    """What to copy for a writable mount; None for an anonymous volume, which is not copied."""
    volume = mount.volume
    if volume.storage is Storage.NAMED:
        return Item(volume=volume.key)
    if volume.storage is Storage.CONTAINER:
        return None
    # A bind mount. ``volume.path`` is relative to the project: "." for its root, and "" if it is outside.
    without_symlinks = os.path.join(os.path.realpath(location.directory), volume.path)
    if volume.path in ("", ".") or os.path.realpath(mount.source) != without_symlinks:
        raise UserError(
            f"{service} writes to {mount.source}, which is not a directory inside {location.directory}; mount"
            " it with :ro, or put its data into a named volume or a directory of the project first"
        )
    return Item(directory=volume.path)


def _volume_item(volume: docker.DockerVolume) -> Item:
    if volume.options:
        raise UserError(
            f"the volume {volume.name} has driver options, so its data is outside of Docker; copy it"
            " yourself, and run `tulle project claim` on the target"
        )
    return Item(volume=volume.name, labels=volume.labels or {})


def _existing(container: Container, location: Location) -> Service:
    """A service as its container on the source has it, for the comparison with the target's definition."""
    mounts = [
        MountSpec(
            target=mount.destination,
            source=_relative(mount.source, location.directory) if mount.type == "bind" else "",
            volume=mount.name,
            read_only=not mount.writable,
        )
        for mount in container.mounts
        if mount.type in ("bind", "volume")
    ]
    image = structs.replace(_image(container.image), name=container.config.image)
    process = docker.Process(env=container.config.env, cmd=container.config.cmd)
    return Service(image=image, mounts=mounts, is_active=container.state.running, process=process)


def _location_of(container: Container) -> Location:
    """Where a container's project is, from the labels that Compose has set."""
    directory = container.label(f"{PROJECT}.working_dir")
    files, env_files = (
        [_relative(path, directory) for path in container.label(f"{PROJECT}.{key}").split(",") if path]
        for key in ("config_files", "environment_file")
    )
    # If Compose has found the files by itself, each host may have its own override file.
    if set(files) == {name for name in _DEFAULT_FILES if path_exists(Path(directory, name))}:
        files = []
    return Location(project=container.label(PROJECT), directory=directory, files=files, env_files=env_files)


# -- the target ----------------------------------------------------------------------------------------------


def survey_target(source: Source, directory: str) -> Target:
    """Read how the target's Compose file defines the moving services.

    The project is in ``directory``, the user's option. If that is "", it is where a container of the project
    on this host says, or else at the same path as on the source.
    """
    project = source.location.project
    filters = f"--filter=label={PROJECT}={project}", f"--filter=label={SERVICE}"
    container_ids = docker.run("docker", "ps", "-aq", *filters).stdout.split()
    local_containers = docker.inspect("container", container_ids[:1], Container)
    location = _location_of(local_containers[0]) if local_containers else source.location
    if directory:
        location = structs.replace(source.location, directory=os.path.normpath(directory))
    if not os.path.isdir(location.directory):
        raise UserError(
            f"{location.directory} does not exist; copy the project's files there without its data, or"
            " specify its directory with --directory"
        )
    config = *compose_words(location), "config", "--format", "json"
    # Compose omits the services of inactive profiles, unless the command lists these services.
    enabled = docker.Project.parse(docker.run(*config, directory=location.directory).stdout).services
    done = docker.run(*config, *source.services, directory=location.directory)
    defined = docker.Project.parse(done.stdout)
    services = {}
    for spec in (spec for spec in defined.specs() if spec.name in source.services):
        if defined.services[spec.name].is_scaled_to_zero:
            raise UserError(f"the Compose file scales {spec.name} to 0; remove that setting")
        for network in defined.external_networks(spec.name):
            if not docker.inspect("network", [network], object):
                raise UserError(f"{spec.name} needs the external network {network}; create it first")
        for mount in spec.mounts:
            is_copied = mount.volume != "" and any(item.volume == mount.volume for item in source.items)
            is_plain_volume = not mount.options and mount.driver in ("", "local")
            if is_copied and not is_plain_volume:
                raise UserError(
                    f"the volume {mount.volume} has a driver or options, unlike on the source; remove them"
                )
        services[spec.name] = Service(
            image=_image(defined.services[spec.name].image or f"{project}-{spec.name}"),
            mounts=[
                structs.replace(
                    mount, source="" if mount.volume else _relative(mount.source, location.directory)
                )
                for mount in (*spec.mounts, *defined.file_mounts(spec.name))
            ],
            is_active=spec.name in enabled,
            process=defined.services[spec.name].process,
            label=spec.labels.get(HOSTS),
        )
    return Target(location=location, services=services, warnings=done.stderr.strip())


def check_destinations(source: Source, location: Location, paths: Sequence[str]) -> None:
    """Check that the target's ``paths`` for the items are unused, are plain directories, and have space."""
    if running := [user for user in users_of(paths) if user.state.running]:
        raise UserError(f"{running[0].shown} uses the data that would be replaced; stop that container")
    if foreign := [user for user in users_of(paths) if user.label(PROJECT) != location.project]:
        raise UserError(f"{foreign[0].shown} mounts the data that would be replaced; remove that container")
    needed, places = Counter[int](), dict[int, Path]()  # by file system: the bytes, and an existing directory
    for item, path in zip(source.items, paths, strict=True):
        is_redirected = os.path.islink(path) or os.path.ismount(path)
        if is_redirected or (os.path.exists(path) and not os.path.isdir(path)):
            raise UserError(
                f"{path} is a link, a mount point or a file; make it a plain directory, or remove it"
            )
        place = next(parent for parent in Path(path).parents if path_exists(parent))
        device = place.stat().st_dev
        places[device] = place
        needed[device] += item.size
    for device, place in places.items():
        if (free := shutil.disk_usage(place).free) < needed[device] + SPARE_BYTES:
            amounts = f"{megabytes(free)} free, and the copy needs {megabytes(needed[device] + SPARE_BYTES)}"
            raise UserError(f"{place} has {amounts}; free some space")
    existing = docker.inspect("volume", source.inputs, docker.DockerVolume)
    if empty := set(source.inputs) - {volume.name for volume in existing if has_files(volume.mountpoint)}:
        raise UserError(f"the volume {min(empty)} has no files; it is only read, so fill it as on the source")


def compare(source: Source, target: Target, host: str, copy_image: str) -> None:
    """Check that the target would run the same services with the copied data.

    ``host`` is the target's name. ``copy_image`` is the command to recommend for a missing image, with ``{}``
    for the image's name.
    """
    for name, service in source.services.items():
        theirs = target.services[name]
        if theirs.label is not None and not is_listed(host, theirs.label):
            raise UserError(f"the label {HOSTS} of {name} does not list {host}; change it on all hosts")
        # The same image has another ID in containerd's image store than in the classic store.
        has_same_content = bool(theirs.image.content) and theirs.image.content == service.image.content
        if theirs.image.id != service.image.id and not has_same_content:
            state = "is another image" if theirs.image.id else "is missing"
            command = copy_image.format(shlex.quote(service.image.name))
            raise UserError(
                f"{theirs.image.name} {state} on {host}, and {name} must run the same image there; copy it"
                f" with `{command}`, or update {name} first with `tulle project up`"
            )
        places = {(mount.target.rstrip("/"), mount.volume, mount.source) for mount in theirs.mounts}
        for mount in service.mounts:
            is_copied = any(_has(item, mount) for item in source.items)
            if is_copied and (mount.target.rstrip("/"), mount.volume, mount.source) not in places:
                raise UserError(
                    f"{name} would not mount {mount.volume or f'./{mount.source}'} at {mount.target} on"
                    f" {host}; give both hosts the same Compose file, and update the service first with"
                    " `tulle project up`"
                )


def compare_settings(source: Source, target: Target, host: str) -> None:
    """Check that the services would have the same variables and commands on the target.

    The target's ``.env`` may be outdated, and variables from the user's shell never reach the target. A
    service could then start with a default password, or ignore its data because of another path or name.
    """
    for name, service in source.services.items():
        ours, theirs = _settings(service), _settings(target.services[name])
        if different := sorted(key for key in ours | theirs if ours.get(key) != theirs.get(key)):
            raise UserError(
                f"{name} would run with other settings on {host}: {some_of(different)}. Give both hosts the"
                " same Compose file and .env, including the variables that you set in your shell, and update"
                f" {name} with `tulle project up`; if the difference is intended, add --allow-other-settings"
            )


def _settings(service: Service) -> dict[str, object]:
    """A service's variables and command, by their names for the user. The image's defaults are included."""
    process, defaults = service.process, service.image.defaults
    variables = dict(
        entry.split("=", 1) for entry in (*(defaults.env or ()), *(process.env or ())) if "=" in entry
    )
    # Docker's client adds its host's proxy settings to each container.
    own = {name: value for name, value in variables.items() if not name.lower().endswith("_proxy")}
    return {**own, "its command": process.cmd or defaults.cmd}


def uncopied_paths(source: Source, services: dict[str, Service], *, read_only: bool) -> list[str]:
    """The host paths of these services' read-only or writable bind mounts that the move does not copy.

    Writable mounts for logs, caches or sockets (``is_scratch``) are left out.
    """
    bind_mounts = (mount for service in services.values() for mount in service.mounts if mount.source)
    relevant = (mount for mount in bind_mounts if mount.read_only or not is_scratch(mount.target))
    uncopied = (mount for mount in relevant if not any(_has(item, mount) for item in source.items))
    return sorted({mount.source for mount in uncopied if mount.read_only == read_only})


def _has(item: Item, mount: MountSpec) -> bool:
    """Whether the item contains the mount's data."""
    if item.volume:
        return mount.volume == item.volume
    return bool(mount.source) and PurePath(mount.source).is_relative_to(item.directory)


# -- both ----------------------------------------------------------------------------------------------------


def compose_words(location: Location) -> list[str]:
    """Compose with the options of a project. Run it in the project's directory."""
    words = [*docker.compose_command(), "-p", location.project, "--project-directory", location.directory]
    words += [word for file in location.files for word in ("-f", file)]
    return words + [word for file in location.env_files for word in ("--env-file", file)]


def paths_of(items: Sequence[Item], location: Location) -> list[str]:
    """Where this host has the items, or would have them."""
    root = docker.run("docker", "info", "--format", "{{.DockerRootDir}}").stdout.strip()
    return [
        os.path.join(root, "volumes", item.volume, "_data")
        if item.volume
        else os.path.join(location.directory, item.directory)
        for item in items
    ]


def users_of(paths: Sequence[str]) -> list[Container]:
    """The containers that mount one of these directories, or something below it."""
    real = [os.path.realpath(path) for path in paths]
    containers = docker.inspect("container", docker.run("docker", "ps", "-aq").stdout.split(), Container)
    return [
        container
        for container in containers
        if any(
            Path(mount.source).resolve().is_relative_to(path)
            for mount in container.mounts
            for path in real
            if mount.source
        )
    ]


def megabytes(size: int) -> str:
    return f"{size / 1e6:,.0f} MB" if size >= 10**7 else f"{size / 1e6:.1f} MB"


def _image(name: str) -> Image:
    found = docker.inspect("image", [name], _Image)
    if not found:
        return Image(name=name)
    content = f"{found[0].created} {found[0].layers.get('Layers')}"
    return Image(name=name, id=found[0].id, content=content, defaults=found[0].config or docker.Process())


def _relative(path: str, directory: str) -> str:
    """The path relative to ``directory`` if it is inside, and otherwise unchanged."""
    return os.path.relpath(path, directory) if path and PurePath(path).is_relative_to(directory) else path
