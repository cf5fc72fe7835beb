"""Completes the options and the stored state of a node before its daemon starts.

A node without an IPAM ring waits for the API server. Later starts ask it briefly, and otherwise use the
stored state. State that belongs to a former Node is discarded: `kubeadm reset` leaves it on the disk.

A new node takes the copy of the ring in the ConfigMap ``tulle``. Without a copy, it starts as an
``Observer``, which does not vote: the first ring is then created through the ConfigMap, unless there are
peers that do not read it.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path

from tulle.config.options import DEFAULT_RANGE, DUAL_STACK, LaunchOptions
from tulle.errors import UserError
from tulle.events import Save
from tulle.features.kubernetes import (
    cluster_ranges,
    cni_files,
    installation,
    migration,
    password,
    registry,
    stored,
)
from tulle.features.kubernetes.client import FIRST_PAUSE, MAX_PAUSE, NODES, ApiError, Client
from tulle.features.kubernetes.leftovers import FLANNEL
from tulle.features.kubernetes.nodes import may_bootstrap, peer_addresses
from tulle.features.kubernetes.pod_range import requested_range
from tulle.features.membership.inherited_options import REFUSES_WEAVE_NET
from tulle.host.netlink import interfaces, route_conflicts
from tulle.host.state.host_key_file import FILE as HOST_KEY_FILE
from tulle.host.state.store import Record, Store
from tulle.ipam.config import Observer, network_range
from tulle.ipam.required_settings import written
from tulle.ipam.ring import Ring
from tulle.ipam.stored_addresses import RING, RING_KEY, restore, ring_record
from tulle.mesh.peername import UNKNOWN_PEER
from tulle.resources.kubernetes import KeyValues, Node

log = logging.getLogger(__name__)

API_TIMEOUT = 2.0
"""Seconds that a node with stored state waits for the API server."""


async def prepare_launch(
    options: LaunchOptions, store: Store, remove_from_kernel: Callable[[LaunchOptions], Awaitable[None]]
) -> LaunchOptions:
    """The options with the cluster's peers, password and range. Raises UserError and StorageError."""
    if options.bridge != "weave" and interfaces.index_of("weave") is not None:
        raise UserError("the bridge of Weave Net still exists on this node; drain the node and reboot it")
    client = Client.in_cluster()
    try:
        reason = stored.read(store.load(), stored.DISCARD, str)
        if not reason and await _is_of_former_node(client, options.nickname, store.load()):
            reason = f"the state in {options.state_dir} belongs to a former Node"
        if reason:
            log.warning("%s; joining as a new host", reason)
            await remove_from_kernel(options)
            await asyncio.to_thread(Path(options.state_dir, HOST_KEY_FILE).unlink, missing_ok=True)
            store.commit([Save(kind, key, None) for kind, key, _ in store.load()])
        options, changes = await _ask_cluster(client, options, store.load())
        store.commit(changes)
    finally:
        await client.close()
    await asyncio.to_thread(cni_files.prepare)
    records = store.load()
    peers = stored.read(records, stored.PEERS, list[str]) or []
    if (ring := restore(records, UNKNOWN_PEER).ring) is not None:
        options = replace(options, ipalloc_range=_range_of(ring))
    return replace(
        options,
        peers=tuple(dict.fromkeys([*options.peers, *peers])),
        password=stored.read(records, stored.PASSWORD, str) or None,
        ip_families=options.ip_families or stored.read(records, stored.FAMILIES, str) or DUAL_STACK,
        cni=True,
        no_host_access=True,  # the node has an address among the pods, which have no DNS names
        docker_api="",
        published_ports=(),
    )


async def _is_of_former_node(client: Client, name: str, records: Sequence[Record]) -> bool:
    """False if the API server is unreachable. The daemon then asks later, and restarts if necessary."""
    registration = stored.read(records, stored.REGISTRATION, registry.Registration)
    if registration is None:
        return False
    try:
        async with asyncio.timeout(API_TIMEOUT):
            node = await client.get(f"{NODES}/{name}", Node)
            config_map = await client.get(f"{client.own('configmaps')}/{registry.NAME}", KeyValues)
    except ApiError, TimeoutError:  # ``_ask_cluster`` logs the reason
        return False
    return node is not None and config_map is not None and registration.has_ended(node, config_map)


async def _ask_cluster(
    client: Client, options: LaunchOptions, records: Sequence[Record]
) -> tuple[LaunchOptions, list[Save]]:
    known_password = stored.read(records, stored.PASSWORD, str)
    can_start = known_password is not None and restore(records, UNKNOWN_PEER).ring is not None
    pause = FIRST_PAUSE
    while True:
        try:
            async with asyncio.timeout(API_TIMEOUT if can_start else None):
                return await _read_cluster(client, options, records, known_password)
        except (ApiError, TimeoutError) as error:
            reason = str(error) or "the API server is slow"
            if can_start:
                log.warning("starting from the stored state, because %s", reason)
                return options, []
            log.warning("the first start of a node needs the API server; waiting, because %s", reason)
            await asyncio.sleep(random.uniform(pause / 2, pause))
            pause = min(2 * pause, MAX_PAUSE)


async def _read_cluster(
    client: Client, options: LaunchOptions, records: Sequence[Record], known_password: str | None
) -> tuple[LaunchOptions, list[Save]]:
    if known_password is None and await _is_new_cluster(client, options):
        await password.prepare_for_new_cluster(client)
    changes = [stored.record(stored.PASSWORD, await password.read_or_create(client, known_password))]
    if known_password is None and not await _has_other_peers(client, options):  # no migration needs it
        changes.append(Save(*REFUSES_WEAVE_NET))
    has_ring = restore(records, UNKNOWN_PEER).ring is not None
    if has_ring and stored.read(records, stored.PEERS, list[str]) is not None:
        return options, changes
    nodes = [found async for page, _ in client.pages(NODES, Node, {}) for found in page]
    if not any(node.key == options.nickname for node in nodes):
        raise ApiError(f"there is no Node {options.nickname}; TULLE_NICKNAME must be the name of this node")
    changes.append(stored.record(stored.PEERS, peer_addresses(nodes, options.nickname)[0]))
    if has_ring:
        return options, changes
    options, addressing = await _choose_addressing(client, options, nodes)
    return options, changes + addressing


async def _is_new_cluster(client: Client, options: LaunchOptions) -> bool:
    """Whether no host uses the Secret's password yet."""
    config_map = await client.get(f"{client.own('configmaps')}/{registry.NAME}", KeyValues) or KeyValues()
    return registry.ring_in(config_map) is None and not await _has_other_peers(client, options)


async def _choose_addressing(
    client: Client, options: LaunchOptions, nodes: Sequence[Node]
) -> tuple[LaunchOptions, list[Save]]:
    """Where a node without a ring gets its pod range. The first case that applies:

    | Case                                            | Result                                          |
    |-------------------------------------------------|-------------------------------------------------|
    | the ConfigMap has a ring, and no other range    | take that ring                                  |
    | the ConfigMap requests a new range              | observe, until a ring for that range is created |
    | peers outside of the ConfigMap may have a ring  | vote with them, once ``_check_may_vote`` passes |
    | a new cluster                                   | observe, with the option's or cluster's range   |
    """
    config_map = await client.get(f"{client.own('configmaps')}/{registry.NAME}", KeyValues) or KeyValues()
    ring, cluster, requested = registry.ring_in(config_map), cluster_ranges.ClusterRanges(), None
    if ring is None or registry.NEW_RANGE_ENTRY in config_map.data:
        cluster = await cluster_ranges.read(client, nodes, options.nickname)
    try:
        requested = await requested_range(config_map, cluster, options)
    except UserError as error:
        log.warning("%s in the ConfigMap is ignored: %s", registry.NEW_RANGE_ENTRY, error)
    families = cluster.families if ring is None else config_map.data.get(registry.FAMILIES_ENTRY, DUAL_STACK)
    changes = [stored.record(stored.FAMILIES, families)]

    if ring is not None and (requested is None or ring.range == network_range(requested)):
        changes.append(Save(RING, RING_KEY, ring_record(ring, UNKNOWN_PEER)))
    elif requested is not None:
        options = await _as_observer(options, requested, nodes)
    elif await _has_other_peers(client, options):
        await _check_may_vote(options, nodes)
    else:
        options = await _as_observer(options, options.chosen_range or cluster.best_range(), nodes)
    return options, changes


async def _as_observer(
    options: LaunchOptions, pod_range: IPv4Network, nodes: Sequence[Node]
) -> LaunchOptions:
    await _check_routes(pod_range, options.bridge, nodes)
    return replace(options, ipalloc_range=pod_range, ipalloc_init=Observer())


async def _check_may_vote(options: LaunchOptions, nodes: Sequence[Node]) -> None:
    """Raises ApiError, after which the node asks again, if it could only create a ring of its own."""
    if not may_bootstrap(nodes, options.nickname):
        raise ApiError("no other Node has an address yet, and the first Node by name has no IPAM ring yet")
    await _check_routes(options.ipalloc_range or DEFAULT_RANGE, options.bridge, nodes)


async def _check_routes(pod_range: IPv4Network, bridge: str, nodes: Sequence[Node]) -> None:
    """Raise UserError if this node's routes overlap the range, before that is fixed for all nodes. Later
    nodes start anyway, and report such routes."""
    if overlap := await route_conflicts.hidden_part(pod_range, bridge, FLANNEL.routes_through):
        raise UserError(
            f"{overlap}; reboot this node if a former pod network has left that route, or else set"
            f" {installation.range_setting()} and kube-proxy's clusterCIDR to another range"
        )
    if not migration.is_migrating(nodes) and (
        overlap := await route_conflicts.hidden_part(pod_range, bridge)
    ):
        raise UserError(f"{overlap}; label the Nodes as {migration.GUIDE} describes")


async def _has_other_peers(client: Client, options: LaunchOptions) -> bool:
    """Whether peers that do not read the ConfigMap may have a ring: Weave Net, or hosts that the user has
    specified. The node then keeps their default range, and takes part in their election."""
    if options.peers or options.chosen_bootstrap is not None:
        return True
    query = {"fieldSelector": f"metadata.name={registry.WEAVE_NAME}"}
    pages = [page async for page, _ in client.pages(client.own("configmaps"), KeyValues, query)]
    return any(registry.weave_nodes(found) for page in pages for found in page)


def _range_of(ring: Ring) -> IPv4Network:
    return IPv4Network(written(ring.range))
