"""Completes the options and the stored state of a node before its daemon starts.

The first start waits for the API server. Later starts ask it briefly, and otherwise use the stored state.
State that belongs to a former Node is discarded: `kubeadm reset` leaves it on the disk.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path

from tulle.config.options import LaunchOptions
from tulle.errors import UserError
from tulle.events import Save
from tulle.features.kubernetes import cni_files, password, registry, stored
from tulle.features.kubernetes.client import FIRST_PAUSE, MAX_PAUSE, NODES, ApiError, Client
from tulle.features.kubernetes.nodes import may_bootstrap, peer_addresses
from tulle.host.host_key_file import FILE as HOST_KEY_FILE
from tulle.host.netlink import interfaces
from tulle.host.store import Record, Store
from tulle.ipam.stored_addresses import RING, RING_KEY, ring_record
from tulle.mesh.peername import UNKNOWN_PEER
from tulle.resources.kubernetes import KeyValues, Node

log = logging.getLogger(__name__)

API_TIMEOUT = 2.0
"""Seconds that a node with stored state waits for the API server."""


async def prepare_launch(
    options: LaunchOptions, store: Store, remove_from_kernel: Callable[[LaunchOptions], Awaitable[None]]
) -> LaunchOptions:
    """The options with the peers and the password of the cluster. Raises UserError and StorageError."""
    if options.bridge != "weave" and interfaces.index_of("weave") is not None:
        raise UserError("the bridge of Weave Net still exists on this node; drain the node and reboot it")
    client = Client.in_cluster()
    try:
        if await _is_of_former_node(client, options.nickname, store.load()):
            log.warning("the state in %s belongs to a former Node; joining as a new host", options.state_dir)
            await remove_from_kernel(options)
            await asyncio.to_thread(Path(options.state_dir, HOST_KEY_FILE).unlink, missing_ok=True)
            store.commit([Save(kind, key, None) for kind, key, _ in store.load()])
        store.commit(await _ask_cluster(client, options.nickname, store.load()))
    finally:
        await client.close()
    await asyncio.to_thread(cni_files.prepare)
    records = store.load()
    peers = stored.read(records, stored.PEERS, list[str]) or []
    return replace(
        options,
        peers=tuple(dict.fromkeys([*options.peers, *peers])),
        password=stored.read(records, stored.PASSWORD, str) or None,
        cni=True,
        no_host_access=True,  # the node has an address among the pods, which have no DNS names
        docker_api="",
        published_ports=(),
    )


async def _is_of_former_node(client: Client, name: str, records: Sequence[Record]) -> bool:
    """False without the API server. The daemon then asks later, and starts again if necessary."""
    registration = stored.read(records, stored.REGISTRATION, registry.Registration)
    if registration is None:
        return False
    try:
        async with asyncio.timeout(API_TIMEOUT):
            node = await client.get(f"{NODES}/{name}", Node)
            found = await client.get(f"{client.own('configmaps')}/{registry.NAME}", KeyValues)
    except (ApiError, TimeoutError):  # ``_ask_cluster`` logs the reason
        return False
    return node is not None and found is not None and registration.has_ended(node, found)


async def _ask_cluster(client: Client, node: str, records: Sequence[Record]) -> list[Save]:
    known_password = stored.read(records, stored.PASSWORD, str)
    pause = FIRST_PAUSE
    while True:
        try:
            async with asyncio.timeout(None if known_password is None else API_TIMEOUT):
                return await _read_cluster(client, node, records, known_password)
        except (ApiError, TimeoutError) as error:
            reason = str(error) or "the API server is slow"
            if known_password is not None:
                log.warning("starting from the stored state, because %s", reason)
                return []
            log.warning("the first start of a node needs the API server; waiting, because %s", reason)
            await asyncio.sleep(max(pause, error.retry_after if isinstance(error, ApiError) else 0.0))
            pause = min(2 * pause, MAX_PAUSE)


async def _read_cluster(
    client: Client, node: str, records: Sequence[Record], known_password: str | None
) -> list[Save]:
    changes = [stored.record(stored.PASSWORD, await password.read_or_create(client, known_password))]
    nodes: dict[str, Node] = {}
    if stored.read(records, stored.PEERS, list[str]) is None:
        nodes = {found.key: found async for page, _ in client.pages(NODES, Node, {}) for found in page}
        if node not in nodes:
            raise ApiError(f"there is no Node {node}; TULLE_NICKNAME must be the name of this node")
        changes.append(stored.record(stored.PEERS, peer_addresses(nodes.values(), node)[0]))
    if not any(record.kind == RING for record in records):
        found = await client.get(f"{client.own('configmaps')}/{registry.NAME}", KeyValues)
        if found is not None and (ring := registry.ring_in(found)) is not None:
            changes.append(Save(RING, RING_KEY, ring_record(ring, UNKNOWN_PEER)))
        elif not may_bootstrap(nodes.values(), node):
            raise ApiError(
                "no other Node has an address yet, and the first Node by name has no IPAM ring yet"
            )
    return changes
