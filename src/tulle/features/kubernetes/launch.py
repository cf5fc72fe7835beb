"""Completes the options and the stored state of a node before its daemon starts.

``prepare_launch`` first discards the stored state if it belongs to a former Node, because `kubeadm reset`
leaves it on the disk. It then asks the API server for the password, the peers and the pod range. A node
without an IPAM ring waits until the API server responds. A node with a ring waits only briefly, and then
starts from its stored state.

A new node takes its ring from the copy in the ConfigMap ``tulle``. If there is no copy yet, the node starts
as an ``Observer``, which does not vote in the IPAM bootstrap, and ``pod_range`` creates the first ring
through the ConfigMap. By default, a node votes only if it has peers that do not read the ConfigMap, such as
Weave Net.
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
    """The options with the cluster's peers, password and range. Raises UserError and StorageError.

    ``remove_from_kernel`` removes what an earlier daemon has left in the kernel, if the state is discarded.
    """
    if options.bridge != "weave" and interfaces.index_of("weave") is not None:
        raise UserError("the bridge of Weave Net still exists on this node; drain the node and reboot it")
    client = Client.in_cluster()
    try:
        reason = stored.read(store.load(), stored.DISCARD, str)  # set if the last daemon asked for a discard
        if not reason and await _is_of_former_node(client, options.nickname, store.load()):
            reason = f"the state in {options.state_dir} belongs to a former Node"
        if reason:
            log.warning("%s; joining as a new host", reason)
            await remove_from_kernel(options)
            await asyncio.to_thread(Path(options.state_dir, HOST_KEY_FILE).unlink, missing_ok=True)
            store.commit([Save(kind, key, None) for kind, key, _ in store.load()])  # delete all records
        options, changes = await _ask_cluster(client, options, store.load())
        store.commit(changes)
    finally:
        await client.close()
    await asyncio.to_thread(cni_files.prepare)
    records = store.load()
    peers = stored.read(records, stored.PEERS, list[str]) or []
    if (ring := _stored_ring(records)) is not None:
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
    """Whether the stored state belongs to a former Node.

    False if the API server is unreachable. The running daemon then checks later, and restarts if necessary.
    """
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
    """Retry ``_read_cluster`` until it succeeds, unless the stored state suffices for a start."""
    known_password = stored.read(records, stored.PASSWORD, str)
    can_start = known_password is not None and _stored_ring(records) is not None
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
    """Read the password, and the peers and the ring unless they are stored. Raises ApiError and UserError.

    ``known_password`` is the stored password; None at the node's first start. Returns the completed options,
    and the records to store. ``_ask_cluster`` handles an ApiError; any other UserError ends the launch.
    """
    is_first_start = known_password is None
    if is_first_start and await _is_new_cluster(client, options):
        await password.prepare_for_new_cluster(client)
    changes = [stored.record(stored.PASSWORD, await password.read_or_create(client, known_password))]
    if is_first_start and not await _has_other_peers(client, options):
        # Store the option that refuses Weave Net peers. Only a migration from Weave Net needs them.
        changes.append(Save(*REFUSES_WEAVE_NET))
    has_ring = _stored_ring(records) is not None
    if has_ring and stored.read(records, stored.PEERS, list[str]) is not None:
        return options, changes
    nodes = [found async for page, _ in client.pages(NODES, Node, {}) for found in page]
    if not any(node.key == options.nickname for node in nodes):
        raise ApiError(f"there is no Node {options.nickname}; TULLE_NICKNAME must be the name of this node")
    peers, _problems = peer_addresses(nodes, options.nickname)
    changes.append(stored.record(stored.PEERS, peers))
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
    """Decide where a node without a ring gets its pod range. Returns the options, and the records to store.

    The first case that applies decides:

    | Case                                                   | The node                                    |
    |--------------------------------------------------------|---------------------------------------------|
    | the ConfigMap has a ring, and requests no other range  | takes that ring                             |
    | the ConfigMap requests a new range                     | is an observer, with that range             |
    | peers that do not read the ConfigMap may have a ring   | votes with them, after ``_check_may_vote``  |
    | the cluster is new                                     | is an observer, with the user's range, or   |
    |                                                        | else the range that fits the cluster best   |
    """
    config_map = await client.get(f"{client.own('configmaps')}/{registry.NAME}", KeyValues) or KeyValues()
    ring = registry.ring_in(config_map)
    cluster = cluster_ranges.ClusterRanges()  # Kubernetes' own ranges; read only if a new range is needed
    if ring is None or registry.NEW_RANGE_ENTRY in config_map.data:
        cluster = await cluster_ranges.read(client, nodes, options.nickname)
    requested = None  # the new range that the ConfigMap requests, if any
    try:
        requested = await requested_range(config_map, cluster, options)
    except UserError as error:
        log.warning("%s in the ConfigMap is ignored: %s", registry.NEW_RANGE_ENTRY, error)
    # The pods' IP families are fixed with the first ring. Until then, they follow the cluster's own ranges.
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
    """Raise ApiError if this node has no peer to vote with, and so would create a separate ring.

    ``_ask_cluster`` retries after that error. Raises UserError if the node's routes overlap the range.
    """
    if not may_bootstrap(nodes, options.nickname):
        raise ApiError("no other Node has an address yet, and the first Node by name has no IPAM ring yet")
    await _check_routes(options.ipalloc_range or DEFAULT_RANGE, options.bridge, nodes)


async def _check_routes(pod_range: IPv4Network, bridge: str, nodes: Sequence[Node]) -> None:
    """Raise UserError if this node's routes overlap the range. flannel's routes may do so during a migration.

    This is checked only before the range is fixed for all nodes. A node that joins later starts despite such
    routes, and reports them.
    """
    # ``hidden_part`` describes a route that would hide pods. At first, it ignores flannel's routes.
    if overlap := await route_conflicts.hidden_part(pod_range, bridge, ignores=FLANNEL.routes_through):
        raise UserError(
            f"{overlap}; reboot this node if a former pod network has left that route, or else set"
            f" {installation.range_setting()} and kube-proxy's clusterCIDR to another range"
        )
    if migration.is_migrating(nodes):
        return
    if overlap := await route_conflicts.hidden_part(pod_range, bridge):  # including flannel's routes
        raise UserError(f"{overlap}; label the Nodes as {migration.GUIDE} describes")


async def _has_other_peers(client: Client, options: LaunchOptions) -> bool:
    """Whether there are peers that do not read the ConfigMap, and that may have a ring.

    These are Weave Net peers, or hosts that the user has specified. The node then keeps the default range
    that they use, and votes with them in the IPAM bootstrap.
    """
    if options.peers or options.chosen_bootstrap is not None:  # the user has set peers or --ipalloc-init
        return True
    query = {"fieldSelector": f"metadata.name={registry.WEAVE_NAME}"}
    pages = [page async for page, _ in client.pages(client.own("configmaps"), KeyValues, query)]
    return any(registry.weave_nodes(found) for page in pages for found in page)


def _stored_ring(records: Sequence[Record]) -> Ring | None:
    """The IPAM ring in the state file, if any. It is read without knowing this host's peer ID."""
    return restore(records, UNKNOWN_PEER).ring


def _range_of(ring: Ring) -> IPv4Network:
    return IPv4Network(written(ring.range))  # ``written`` gives the CIDR notation
