"""The oracle: each store is in use only on its owner, every acknowledged write is in the one database, a port
is answered only by its own project, and bystanders keep serving."""

import asyncio
import itertools
import time
from functools import partial
from pathlib import Path

from lab.lookups import NAME_SERVER
from stress.operations import probes
from stress.operations.containers import Container
from stress.operations.history import Finding
from stress.operations.hurried.data import Data
from stress.operations.hurried.model import HurriedModel
from stress.operations.hurried.workloads import (
    BYSTANDERS,
    PROJECTS,
    PUBLISHED_PORT,
    ROWS,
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
        for db in model.running(project, "db"):
            yield f"database {db}", partial(_check_database, model, db)
    for data in model.data:
        yield f"split of {data}", partial(_check_copies, model, data)
        for container in model.of_services(data.project, *data.store.writers, *data.store.readers):
            if container.host == data.owner:
                yield f"owner {container}", partial(_check_owner, model, container)
            elif container.pid:
                yield f"copy {container}", partial(_check_second_copy, model, data, container)
    for host in model.cluster.present:
        yield f"port on {host}", partial(_check_port, model, host)
    for container in model.containers:
        if container.project in BYSTANDERS:
            yield f"bystander {container}", partial(_check_bystander, model, container)


def _address_of(model: HurriedModel, host: str) -> str:
    return str(model.cluster.engines[host].host.address)


async def _write(model: HurriedModel, project: str, namespace: str, address: str, port: int = 80) -> str:
    """The host whose database has acknowledged a new row; empty if none has. Raises Finding."""
    row, database = f"row{next(_row_numbers)}", model.databases[project]
    if (server := model.by_id.get(await probes.request(namespace, address, port, row.encode()))) is None:
        return ""
    if (server.project, server.service) != (project, "db"):
        raise Finding("split", f"{server} of {server.project} replies as the database of {project}")
    if wrong := database.judge_use(server):
        raise Finding("split", f"{wrong}, and has acknowledged a write")
    if server.host == database.owner:
        database.rows.add(row)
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
    replied = await _write(model, db.project, cluster.visitor, _address_of(model, db.host), db.docker_port)
    if db.host != database.owner or db.host in cluster.without_daemon:
        return ""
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


async def _is_in_use(model: HurriedModel, container: Container) -> bool:
    """Whether it has connections in any direction: a worker needs no clients to take jobs."""
    visitor = model.cluster.visitor
    clients = [
        (web.namespace, endpoint.address, 80)
        for web in model.running(container.project, "web")
        for endpoint in container.endpoints.values()
    ]
    if container.docker_port:
        clients.append((visitor, _address_of(model, container.host), container.docker_port))
    source, *replies = await asyncio.gather(
        probes.source_address(container.namespace, visitor, NAME_SERVER),
        *(probes.responder(*client, expected=False) for client in clients),
    )
    return bool(source) or container.id in replies


async def _check_copies(model: HurriedModel, data: Data) -> str:
    writers = model.running(data.project, *data.store.writers)
    uses = await asyncio.gather(*(_is_in_use(model, writer) for writer in writers))
    in_use = list(itertools.compress(writers, uses))
    for one, other in itertools.combinations(in_use, 2):
        if one.host != other.host and model.cluster.are_connected(one.host, other.host):
            return f"both {one} and {other} are in use"
    return "; ".join(filter(None, map(data.judge_use, in_use)))


async def _check_owner(model: HurriedModel, container: Container) -> str:
    if container.host in model.cluster.without_daemon:
        return ""
    if container.pid:
        return "" if await _is_in_use(model, container) else "is cut off"
    may_stay_down = container.id in model.refused
    is_down = container.is_restarting or container.restart_error
    return f"stays down: {container.restart_error}" if is_down and not may_stay_down else ""


async def _check_second_copy(model: HurriedModel, data: Data, container: Container) -> str:
    if not data.is_foreign_on(container.host):
        return ""
    is_overdue = time.monotonic() > model.cut_off_deadline
    if await _is_in_use(model, container):
        wrong = f"is not cut off, although {data} is {f'on {data.owner}' if data.owner else 'outdated there'}"
        if is_overdue:
            raise Finding("split", f"{container} {wrong}")
        return wrong
    if container.host in model.cluster.without_daemon:
        return ""
    problems = await asyncio.to_thread(model.cluster.problems, container.host)
    return "" if "second-copy" in problems else "is a second copy, and `status` does not report it"


async def _check_port(model: HurriedModel, host: str) -> str:
    expected = model.port.expected
    ask = partial(probes.responder, model.cluster.visitor, _address_of(model, host), PUBLISHED_PORT)
    replies = await asyncio.gather(*(ask(expected=bool(expected)) for _ in range(_PORT_REQUESTS)))
    servers = [model.by_id[reply] for reply in replies if reply in model.by_id]
    for server in servers:
        if wrong := model.port.judge_reply(host, server):
            raise Finding("port", wrong)
    is_served = sum(server.project in expected for server in servers) == _PORT_REQUESTS
    return f"{' or '.join(sorted(expected))} does not reply" if expected and not is_served else ""


async def _check_bystander(model: HurriedModel, bystander: Container) -> str:
    target = _address_of(model, bystander.host), WIKI_PORT
    if bystander.project == "hub":
        target = lan_address(bystander.host), 80
    reply = await probes.responder(model.cluster.visitor, *target)
    return "" if reply == bystander.id else f"does not reply at {target}"
