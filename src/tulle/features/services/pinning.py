"""Enforces the label ``tulle.hosts`` for containers that plain Compose starts.

A host that the label does not list refuses the container's start. But by then, Compose has already removed
the service's old container, so a refusal could take the service down. The container therefore still starts if
this host owns its data, or if its service runs on no other host. ``status`` reports those cases.
"""

from collections.abc import Iterator

from tulle.control_characters import shell_word
from tulle.core.containers.inventory import ContainerInfo
from tulle.features.claims.refusals import project_up
from tulle.features.services.directory import Directory
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.host_label import is_listed, names_in
from tulle.resources.containers.replicas import recorded
from tulle.resources.labels import HOSTS
from tulle.resources.unapplied import RECREATE, Unapplied, label_of
from tulle.text import some_of


class Pinning:
    """``directory`` knows the hosts and the owners of data. ``channel`` has all hosts' container records.

    Only ``labels.own`` applies: the labels that the user has set, without the image's labels.
    """

    def __init__(self, directory: Directory, channel: ContainersChannel) -> None:
        self._directory, self._channel = directory, channel

    def refusal(self, container: ContainerInfo) -> str:
        """Why a container must not start on this host; "" if it may."""
        if not self._is_excluded(container) or self._owns_data(container):
            return ""
        labels, directory = container.labels, self._directory
        replicas = recorded(self._channel.of_project(labels.project))
        hosts = {each.host for each in replicas if each.service == labels.service and each.runs}
        hosts.discard(directory.me)
        names = sorted(host.name for host in map(directory.host, hosts) if not host.has_failed)
        if not names:  # the service runs on no other host
            return ""
        command = project_up(container)  # "" if the command cannot run here, as without the Compose files
        remedy = f"To start what belongs here, run `{command}`" if command else "Leave it out on this host"
        return (
            f"the service {labels.service} of {labels.project} runs on {some_of(names)}, and its label"
            f" {HOSTS} does not list this host. {remedy}"
        )

    def unapplied(self, containers: list[ContainerInfo]) -> Iterator[Unapplied]:
        """The labels of these running containers that have no effect, or that do not list this host."""
        for container in (each for each in containers if HOSTS in each.labels.own):
            subject, labels = label_of(HOSTS, container.shown), container.labels
            if not labels.project:
                yield Unapplied(subject, "applies only to Compose services", f"remove it, and {RECREATE}")
            elif self._is_excluded(container):
                yield Unapplied(subject, "does not list this host", self._remedy(container))

    def _remedy(self, container: ContainerInfo) -> str:
        labels = container.labels
        if not any(is_listed(host.name, labels.own[HOSTS]) for host in self._directory.hosts()):
            listed = some_of(name[:80] for name in names_in(labels.own[HOSTS])) or "nothing"
            return f"it lists {listed}, so correct it with the names in `tulle host ls`"
        if self._owns_data(container):
            subject = f"{shell_word(labels.project)} {shell_word(labels.service)}"
            command = f"tulle project move {subject} SSH_TARGET"
            return f"this host has its data, so run `{command}`, or change the label"
        return "run `tulle project up` on a listed host, and then here"

    def _is_excluded(self, container: ContainerInfo) -> bool:
        """Whether it is a Compose service whose label omits this host. ``compose run`` is exempt."""
        labels = container.labels
        if HOSTS not in labels.own or not labels.project or labels.one_off:
            return False
        return not is_listed(self._directory.host(self._directory.me).name, labels.own[HOSTS])

    def _owns_data(self, container: ContainerInfo) -> bool:
        labels = container.labels
        return self._directory.owners(labels.project).is_owner(self._directory.me, labels.service)
