"""Finds the ends of a trace in the gossiped records of containers.

A trace normally asks the hosts for their containers. The records also have the containers that this does not
find: stopped containers, and containers on unreachable hosts.
"""

from collections.abc import Callable, Sequence

from tulle.mesh.peername import PeerName, format_name
from tulle.resources.containers.record import ContainerRecord, EndpointRecord
from tulle.trace.facts import Location, Step, Trace

MAX_STOPPED = 3
"""The maximum number of stopped containers that one trace lists."""


class RecordedContainers:
    """Searches the ``records`` for the ``text`` that a user has given for one end of a trace.

    ``host_name`` returns the name under which users know a host.
    """

    def __init__(self, records: Sequence[ContainerRecord], host_name: Callable[[PeerName], str]) -> None:
        self._records, self._host_name = records, host_name

    def running(self, text: str) -> list[Location]:
        """The locations of the running containers with this name, ID or address."""
        return [at for record in self._records if record.runs for at in self._locations(record, text)]

    def stopped(self, text: str) -> Trace | None:
        """The result that lists the stopped containers that match ``text``; None if there are none."""
        matches = [record for record in self._records if not record.runs and self._locations(record, text)]
        return self._not_running(text, matches, start=None) if matches else None

    def in_own_project(self, starts: Sequence[Location], text: str) -> list[Location] | Trace:
        """Search for the destination ``text`` in the Compose project of the source.

        Returns the locations of the running matches, which may be none. If only stopped containers match, it
        returns the finished ``Trace`` that reports them.

        ``starts``: the candidates for the source. They can be in several projects, if the source's name is
        ambiguous.
        """
        running, matches = [], []
        # A second copy is a container whose service has its data on another host. It runs without DNS names,
        # so no client connects to it.
        records = [record for record in self._records if not (record.runs and record.is_second_copy)]
        for project in dict.fromkeys(filter(None, map(self._project_at, starts))):
            own = [each for each in records if each.project == project and self._locations(each, text)]
            running += [at for record in own if record.runs for at in self._locations(record, text)]
            matches += own
        if matches and not running:  # all matches are stopped
            return self._not_running(text, matches, start=starts[0])
        return running

    def service_name(self, location: Location, text: str) -> str:
        """``text``, if it is the service of the container there; otherwise "". Clients expect that name in
        DNS, even if the container has lost it."""
        is_service = any(
            record.service == text and record.id == location.container for record in self._records
        )
        return text if is_service else ""

    def _project_at(self, location: Location) -> str:
        """The Compose project of the running container there; "" if it has none, or no record."""
        for record in self._records:
            is_there = record.runs and format_name(record.host) == location.peer
            if is_there and self._locations(record, location.address):
                return record.project
        return ""

    def _locations(self, record: ContainerRecord, text: str) -> list[Location]:
        """The locations of a container that match ``text``.

        An address matches one location, and the container's or service's name matches all its locations.
        """
        is_named = text in (record.name, record.id, record.service if not record.is_one_off else "")
        return [
            Location(
                peer=format_name(record.host),
                host=self._host_name(record.host),
                name=record.display_name,
                container=record.id,
                address=address,
                network=endpoint.network,
                names=endpoint.complete_names,
                engine="podman" if record.runtime == "podman" else "",  # Docker is recognized by the ID
                project=record.project,
            )
            for endpoint in record.endpoints
            for address in endpoint.addresses
            if text and (is_named or text == address or _has_name(endpoint, text))
        ]

    def _not_running(self, text: str, records: Sequence[ContainerRecord], start: Location | None) -> Trace:
        """The result that lists these stopped containers, each with the command that starts it."""
        steps = []
        second_copies_last = sorted(records, key=lambda record: record.is_second_copy)
        for record in second_copies_last[:MAX_STOPPED]:
            name, host = record.display_name, self._host_name(record.host)
            which = "does not run" if name == text else f"{name} does not run"
            command = f"podman start {name}" if record.runtime == "podman" else f"docker start {name}"
            # Each replica has its own data, so only the user knows which of several is the right one.
            condition = f"if {name} on {host} should run" if len(records) > 1 else "to start it"
            advice = f"{condition}, run `{command}` on {host}"
            steps.append(
                Step(location=text, detail="", status="problem", text=f"{which} (on {host})", advice=advice)
            )
        return Trace(reached=False, steps=steps, start=start)


def _has_name(endpoint: EndpointRecord, text: str) -> bool:
    """Whether ``text`` is one of its DNS names, with or without the network and the domain."""
    wanted = f"{text.lower().rstrip('.')}."
    return any(name.lower().startswith(wanted) for name in endpoint.complete_names)
