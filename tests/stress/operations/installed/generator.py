"""Chooses what an administrator does to installed hosts. Steps that cost much CPU time are rare."""

from collections.abc import Iterator

from stress.operations.generator import Generator, Weighted
from stress.operations.history import CONCURRENTLY, FROM_RELEASE, ONLY_RELEASE
from stress.operations.installed.cluster import InstalledCluster
from stress.operations.installed.effects import COMMAND_PORTS, OPTIONS
from stress.operations.installed.sites import EXTERNAL_SUBNET, PRIVATE
from stress.operations.workloads import CONTAINER_NAMES, HOSTS, IMAGE, SHARED_NETWORK

_MAX_CONTAINERS = 6
_OTHER_SERVICES = ("docker", "containerd", "systemd-resolved", "systemd-networkd", "systemd-journald")
_WITHOUT_PROCESS = ("docker.socket", "systemd-sysctl", "ufw")
"""Not networkd's socket, which systemd refuses to start while its service runs."""


class InstalledGenerator(Generator):
    variants = ("kernel-path", "live-restore", FROM_RELEASE)
    _cluster: InstalledCluster

    def steps(self) -> Iterator[str]:
        cluster = self._cluster
        yield CONCURRENTLY.join(map(self._run_permanent, HOSTS))
        while True:
            host = self._pick(cluster.members)
            if cluster.outdated:
                yield from self._upgrade()
            elif cluster.has_fault and self._chance(0.5):
                yield self._pick(cluster.repairs())
            elif host in cluster.without_daemon or self._chance(0.4):
                yield from self._disturb(host)
            elif cluster.has_fault or self._chance(0.2):
                yield self._choose(self._workloads(host))
            elif self._chance(0.07) and ONLY_RELEASE not in cluster.variants:
                yield from self._replace(host)
            else:
                yield f"{host} {self._choose(self._settings(host), self._connections(host))}"
                if self._chance(0.25):  # before a later command hides that the effect was not stored
                    yield f"{host} systemctl {self._pick(['restart', 'kill'])} tulle"

    def _choose(self, *choices: Weighted) -> str:
        weights, commands = zip(*(choice for group in choices for choice in group), strict=True)
        return self._rng.choices(commands, weights)[0]

    def _other(self, host: str) -> str:
        return self._pick([member for member in self._cluster.members if member != host])

    def _run_permanent(self, host: str) -> str:
        name = self._unused_name(host)
        return f"{host} docker run -d --name {name} --network {SHARED_NETWORK} --restart always {IMAGE}"

    def _workloads(self, host: str) -> Weighted:
        own = [container for container in self._model.containers if container.host == host]
        if not any(SHARED_NETWORK in container.configured_networks for container in own):
            yield 30, self._run_permanent(host)
        if len(self._model.containers) < _MAX_CONTAINERS:
            yield 6, self._run(host, SHARED_NETWORK)
            yield 6, f"{self._compose(host, 'blog')} up -d {self._pick(['web', 'db', 'admin'])}"
        for container in own:
            yield 1, f"{host} docker rm -f {container.name}"
            yield (1 if container.pid else 10), f"{host} docker restart {container.name}"

    def _disturb(self, host: str) -> Iterator[str]:
        action = self._choose(self._disturbances(host))
        yield f"{host} {action}"
        affects_driver = "docker" in action or "apt" in action
        if affects_driver and host in self._cluster.running:
            yield CONCURRENTLY.join([f"{host} docker run --rm --network {SHARED_NETWORK} {IMAGE} true"] * 3)

    def _disturbances(self, host: str) -> Weighted:
        yield 6, f"systemctl {self._pick(['restart', 'stop-start', 'kill'])} {self._pick(_OTHER_SERVICES)}"
        yield 2, f"systemctl {self._pick(['restart', 'stop-start'])} {self._pick(_WITHOUT_PROCESS)}"
        yield 1, f"systemctl {self._pick(['daemon-reload', 'daemon-reexec'])}"
        yield 2, f"reboot {self._pick(['clean', 'power'])}"
        yield 1.5, "apt install"
        yield 4, self._pick(["netplan apply", "sysctl --system", "ufw reload"])
        if host not in self._cluster.disabled:
            yield 4, f"systemctl {self._pick(['restart', 'stop', 'kill'])} tulle"
            yield 3, f"systemctl {self._pick(['restart', 'stop', 'kill'])} tulle-docker.service"
            yield 2, f"systemctl {self._pick(['restart', 'stop', 'start'])} tulle-docker.socket"
            yield 0.5, f"systemctl {self._pick(['restart', 'stop'])} tulle-drain"
        if host in self._cluster.without_daemon:
            yield 2, f"docker run --rm --network {SHARED_NETWORK} {IMAGE} true"
            yield 1, "apt remove"
            for container in self._model.containers:
                if container.host == host:
                    yield 1, f"docker rm -f {container.name}"
        if not self._cluster.has_fault:
            yield 3, self._pick(["tulle down", "apt remove", "partition", "new-address"])
            if ONLY_RELEASE not in self._cluster.variants:
                yield 0.5, "downgrade"
                yield 1, "unban" if host in self._cluster.banning else "ban"

    def _connections(self, host: str) -> Weighted:
        other, effects = self._other(host), self._cluster.effects
        yield 2, f"tulle host connect {self._cluster.engines[other].address}"
        if {host, other} == set(PRIVATE):
            yield 8, f"tulle host connect {PRIVATE[other]}"
            yield 2, f"edit-peers {PRIVATE[other]}"
        if targets := effects.specified[host] | effects.seeds[host]:
            yield 3, f"tulle host forget {self._pick(sorted(targets))}"

    def _settings(self, host: str) -> Weighted:
        effects = self._cluster.effects
        option, port = self._pick(list(OPTIONS)), self._pick(COMMAND_PORTS)
        is_set = option in effects.options[host]
        yield 2, f"tulle set --unset {option}" if is_set else f"tulle set --{option} {OPTIONS[option]}"
        yield 1, "tulle cluster rotate"
        yield 1, f"tulle drain {self._pick(self._cluster.members)}"
        for drained in sorted(effects.drained):
            yield 3, f"tulle drain --undo {drained}"
        gateways = self._rng.sample(self._cluster.members, self._pick([1, 1, 2]))
        yield 1.5, f"tulle gateway add {EXTERNAL_SUBNET} {' '.join(gateways)}"
        if effects.has_gateway_setting:
            yield (6 if effects.has_lost_gateway else 1), f"tulle gateway rm {EXTERNAL_SUBNET}"
        name = f"printer-{host}"
        yield 2, f"tulle dns {'rm' if effects.records.get(name) else 'add'} -h {name} 192.0.2.9"
        if port in effects.ports:
            yield 1.5, f"tulle port rm {port}"
        for container in self._model.connected:
            if container.host != host or container.project:
                continue
            if port not in effects.ports and "published-ports" not in effects.options[host]:
                yield 3, f"tulle port add {port}:80 {container.name}"
            yield 1.5, f"tulle policy add {container.name} outside {self._pick(CONTAINER_NAMES)}"
            for client in sorted(container.allowed_names.intersection(CONTAINER_NAMES)):
                yield 1, f"tulle policy rm {container.name} {client}"
                yield 1, f"tulle policy reset {container.name}"

    def _upgrade(self) -> Iterator[str]:
        """The release gets only steps that avoid its known bugs."""
        host, *others = self._rng.sample(sorted(self._cluster.outdated), len(self._cluster.outdated))
        yield self._choose(self._workloads(host))
        for _ in range(3):
            yield f"{host} {self._choose(self._settings(host))}"
        yield self._pick([f"{host} apt install", " ".join((host, "upgrade", *others))])

    def _replace(self, host: str) -> Iterator[str]:
        """A host or its disk goes, and the cluster gets three members again."""
        cluster = self._cluster
        procedure = self._pick(
            ["leave", "leave", "leave", "revoke", "revoke", "lose", "new-disk", "lose-all"]
        )
        if procedure == "revoke":
            host = cluster.members[-1]  # it has admitted no other member
            yield f"{self._other(host)} tulle host revoke {host}"
        if procedure in ("leave", "revoke"):
            yield from self._leave(host)
        else:
            yield f"{host} {procedure}"
        for new in sorted(set(HOSTS) - set(cluster.members)):
            if self._chance(0.4):
                yield f"{self._other(new)} systemctl restart tulle"
            install = f"{new} apt install ; " if new in cluster.uninstalled else ""
            yield self._pick([f"{self._other(new)} add {new}", f"{install}{new} join {self._other(new)}"])
            yield f"{new} reconnect" if cluster.reconnections.get(new) else self._run_permanent(new)

    def _leave(self, host: str) -> Iterator[str]:
        own = [container for container in self._model.containers if container.host == host]
        kept = [container.name for container in own if not container.project]
        if removed := [container.name for container in own if container.name not in kept]:
            yield f"{host} docker rm -f {' '.join(removed)}"
        yield f"{host} leave"
        if self._chance(0.4):
            yield f"{host} apt purge"
            if kept:
                yield f"{host} docker rm -f {' '.join(kept)}"
