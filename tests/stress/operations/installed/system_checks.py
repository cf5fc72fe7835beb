"""docs/host.md and docs/install.md: units, the firewall, the host's lookups, and what a purge leaves."""

import asyncio
import re
from functools import partial

from lab.lookups import EXTERNAL_ADDRESS, EXTERNAL_NAME
from stress.operations import probes
from stress.operations.history import Finding
from stress.operations.installed.cluster import InstalledCluster
from stress.operations.installed.model import SHARED, InstalledModel
from stress.operations.installed.system import ALLOWED_PORT, System
from stress.operations.model import Checks
from stress.operations.workloads import CONTAINER_NAMES

_RESOLVED = "127.0.0.53"
_LIST_EVERYTHING = """
find /etc /opt /run /tmp /usr /var /sys/fs/bpf -xdev -ignore_readdir_race -iname '*tull[e]*' -prune
ip -o link; ip rule; ip -6 rule; ip route show table all; ss -Hlntu; ps -eo args; docker network ls
systemctl list-units --plain --no-legend
"""
_OF_TULLE = re.compile(r"tulle|(table |lookup |:)678\d\b|docker_gwbridge")


def checks(model: InstalledModel) -> Checks:
    cluster = model.cluster
    for host, system in cluster.engines.items():
        yield f"units of {host}", partial(_check_units, system)
        yield f"firewall of {host}", partial(_check_firewall, cluster, system)
        yield f"lookup on {host}", partial(_check_lookups, model, system)
        if host in cluster.purged:
            yield f"purge of {host}", partial(_check_purge, system)
        elif host in cluster.without_daemon - cluster.uninstalled:
            yield f"status of {host}", partial(_check_stopped, cluster, host)


async def _check_units(system: System) -> str:
    failed = await asyncio.to_thread(system.failed_units) - system.failing_without_tulle
    return f"{sorted(failed)} failed" if failed else ""


async def _check_stopped(cluster: InstalledCluster, host: str) -> str:
    problems = await asyncio.to_thread(cluster.problems, host)
    return "" if "exit status 2" in problems else f"the daemon should be stopped, but reports {problems}"


async def _check_firewall(cluster: InstalledCluster, system: System) -> str:
    outside = str(cluster.outside.path)
    for port in (ALLOWED_PORT, ALLOWED_PORT + 1):
        with probes.open_socket(str(system.host.path), system.address, probes.TCP) as listener:
            listener.bind(("", port))
            listener.listen()
            is_open = await probes.accepts(outside, system.address, port)
        if is_open and port != ALLOWED_PORT:
            raise Finding("firewall", f"{system.name}:{port} is open despite ufw's default deny")
        if not is_open and port == ALLOWED_PORT:
            return f"port {port} is closed despite `ufw allow`"
    is_banned = system.name in cluster.banning
    if is_banned and await probes.accepts(outside, system.address, 6783):
        return "port 6783 is open despite `ufw deny`"
    return ""


async def _check_lookups(model: InstalledModel, system: System) -> str:
    namespace = str(system.host.path)
    if await probes.resolve(namespace, _RESOLVED, EXTERNAL_NAME) != {EXTERNAL_ADDRESS}:
        return f"{EXTERNAL_NAME} does not resolve"
    if system.name not in model.cluster.running:
        return ""
    for name in CONTAINER_NAMES:
        if not model.named(name) or not model.is_up_to_date(system.name, name):
            continue
        ids = {found.endpoints[SHARED].address: found.id for found in model.named(name)}
        answer = await probes.resolve(namespace, _RESOLVED, f"{name}.tulle.internal")
        if not answer or not answer <= ids.keys():
            return f"{name} resolves to {answer}, expected {sorted(ids)}"
        for address in answer:
            if await probes.responder(namespace, address) != ids[address]:
                return f"{name} does not reply at {address}"
    return ""


async def _check_purge(system: System) -> str:
    listing = await asyncio.to_thread(system.sh, _LIST_EVERYTHING)
    lines = (listing.stdout + system.host.run("nft", "list", "ruleset").stdout).splitlines()
    return "; ".join(" ".join(line.split()) for line in lines if _OF_TULLE.search(line))
