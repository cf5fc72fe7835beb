"""The oracle: every acknowledged write is in the one database, its owner serves, a port is answered only by
its own project, and bystanders keep serving."""

import asyncio
import itertools
from functools import partial
from pathlib import Path

from stress.operations import probes
from stress.operations.containers import Container
from stress.operations.history import Finding
from stress.operations.hurried.model import HurriedModel
from stress.operations.hurried.workloads import (
    BYSTANDERS,
    PROJECTS,
    PUBLISHED_PORT,
    ROWS,
    SHARED_DATA,
    WIKI_PORT,
    lan_address,
)
from stress.operations.model import Checks

_PORT_REQUESTS = 4
_row_numbers = itertools.count()


def checks(model: HurriedModel) -> Checks:
    for project in PROJECTS:
        for web in model.running(project, "web"):
            yield f"database of {web}", partial(_check_client, model, web)
        for db in (one for one in model.containers if (one.project, one.service) == (project, "db")):
            yield f"database {db}", partial(_check_database, model, db)
        for backup in model.running(project, "backup"):
            yield f"reader {backup}", partial(_check_reader, model, backup)
        for name, services in SHARED_DATA.items():
            yield f"split of {name} of {project}", partial(_check_one_host, model, project, services)
    for host in model.cluster.present:
        yield f"port on {host}", partial(_check_port, model, host)
    for container in model.containers:
        if container.project in BYSTANDERS:
            yield f"bystander {container}", partial(_check_bystander, model, container)


def _address_of(model: HurriedModel, host: str) -> str:
    return str(model.cluster.engines[host].host.address)


async def _write(model: HurriedModel, project: str, namespace: str, address: str, port: int = 80) -> str:
    """The host whose database has acknowledged a new row; empty if none has. Raises Finding."""
    row = f"row{next(_row_numbers)}"
    reply = await probes.request(namespace, address, port, f"{row}\n".encode())
    if (server := model.by_id.get(reply.strip())) is None:
        return ""
    if (server.project, server.service) != (project, "db"):
        raise Finding("split", f"{server} of {server.project} replies as the database of {project}")
    if wrong := model.judge_write(project, server, row):
        raise Finding("split", wrong)
    return server.host


async def _check_client(model: HurriedModel, web: Container) -> str:
    """A client may use any address that it gets."""
    addresses = sorted(await probes.resolve(web.namespace, web.resolver, "db") or ())
    servers = await asyncio.gather(*(_write(model, web.project, web.namespace, each) for each in addresses))
    database, cluster = model.databases[web.project], model.cluster
    serves = any(db.host == database.owner for db in model.running(web.project, "db"))
    if not serves or not cluster.are_connected(web.host, database.owner) or web.host not in database.informed:
        return ""
    if cluster.has_fault:  # the stored names of an absent copy may be among them
        return "" if database.owner in servers else f"does not reach {database.owner} at {addresses}"
    return "" if set(servers) == {database.owner} else f"reaches {servers} at {addresses}"


async def _check_database(model: HurriedModel, db: Container) -> str:
    cluster, database = model.cluster, model.databases[db.project]
    replied = ""
    if db.pid and db.docker_port:
        replied = await _write(
            model, db.project, cluster.visitor, _address_of(model, db.host), db.docker_port
        )
    if db.host in cluster.without_daemon:
        return ""
    if db.host != database.owner:
        if not db.pid or not database.owner or db.host not in database.informed:
            return ""
        problems = await asyncio.to_thread(cluster.problems, db.host)
        return "" if "second-copy" in problems else "is a second copy, and `status` does not report it"
    if not db.pid:  # Podman never repeats a start that has failed without the daemon
        stays_down = (
            not db.is_podman and (db.is_restarting or db.restart_error) and db.id not in model.refused
        )
        return f"is the owner, but stays down: {db.restart_error}" if stays_down else ""
    if not replied:
        return "is the owner, but does not reply at its `ports`"
    acknowledged, file = set(database.rows), Path(f"/proc/{db.pid}/root{ROWS}")
    try:
        lost = acknowledged.difference((await asyncio.to_thread(file.read_text)).split())
    except FileNotFoundError:
        return "has no rows, or has just exited" if acknowledged else ""
    if lost:
        raise Finding("split", f"{db} lacks {len(lost)} of {len(acknowledged)} acknowledged rows")
    return ""


async def _serves(model: HurriedModel, container: Container) -> bool:
    address = _address_of(model, container.host)
    reply = await probes.responder(model.cluster.visitor, address, container.docker_port, expected=False)
    return reply == container.id


async def _check_reader(model: HurriedModel, backup: Container) -> str:
    database = model.databases[backup.project]
    knows_owner = database.owner and backup.host in database.informed and not database.is_unclaimed
    if not knows_owner or backup.host in (database.owner, *model.cluster.without_daemon):
        return ""
    return f"reads a copy, but the data is on {database.owner}" if await _serves(model, backup) else ""


async def _check_one_host(model: HurriedModel, project: str, services: tuple[str, ...]) -> str:
    running = [container for service in services for container in model.running(project, service)]
    if model.cluster.has_fault or len({container.host for container in running}) < 2:
        return ""
    hosts = {container.host for container in running if await _serves(model, container)}
    return f"it is in use on {sorted(hosts)}" if len(hosts) > 1 else ""


async def _check_port(model: HurriedModel, host: str) -> str:
    cluster = model.cluster
    is_expected = bool(model.running(model.port_owner, "web")) and not cluster.has_fault
    ask = partial(probes.responder, cluster.visitor, _address_of(model, host), PUBLISHED_PORT)
    replies = await asyncio.gather(*(ask(expected=is_expected) for _ in range(_PORT_REQUESTS)))
    for server in filter(None, map(model.by_id.get, replies)):
        if wrong := model.judge_port(host, server):
            raise Finding("port", wrong)
    return f"{model.port_owner} does not reply" if is_expected and not all(replies) else ""


async def _check_bystander(model: HurriedModel, bystander: Container) -> str:
    target = _address_of(model, bystander.host), WIKI_PORT
    if bystander.project == "hub":
        target = lan_address(bystander.host), 80
    reply = await probes.responder(model.cluster.visitor, *target)
    return "" if reply == bystander.id else f"does not reply at {target}"
