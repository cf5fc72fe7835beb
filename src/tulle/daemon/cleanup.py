"""Removes what a daemon left on this machine: its kernel objects and its saved state.

``tulle cluster leave`` (a *reset*) removes both. If no daemon runs, the command calls ``remove_everything``.
A running daemon calls ``remove_from_kernel`` and ``remove_state`` itself, while it stops. A first start that
fails also calls ``remove_from_kernel``.

If you add a device or a routing rule to tulle, remove it in ``remove_from_kernel``. A new nftables table only
needs to be declared in ``host.firewall.tables``.
"""

import asyncio
import logging
import shutil
import socket
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

from tulle.config.options import LaunchOptions
from tulle.core.containers.files import ContainerFiles
from tulle.daemon.state.clones import CLONE_FILE
from tulle.daemon.state.cut_off import CutOffContainers
from tulle.daemon.state.identity import saved_bridge
from tulle.features.membership.members import FILE as PASSWORD_FILE
from tulle.features.policy.store import PolicyStore
from tulle.features.traefik.files import Files as TraefikFiles
from tulle.host.containers.bridge import remove_bridge
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.existing_veths import list_endpoints
from tulle.host.containers.veth import VethConfig
from tulle.host.dns import redirects
from tulle.host.firewall import forwarding, host_access, source_routing, tables
from tulle.host.firewall.foreign import firewalld_api
from tulle.host.firewall.kubernetes import node_routes
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.links import list_links
from tulle.host.netlink.requests import Rtnl
from tulle.host.state import safeguards
from tulle.host.state.host_key_file import FILE as HOST_KEY_FILE
from tulle.host.state.store import STATE_FILE, Store
from tulle.host.vxlan.device import remove_device
from tulle.host.wireguard import fair_queue
from tulle.host.wireguard.device import remove_wireguard
from tulle.runtimes.docker import runtime as docker
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.plugins import installed_files

log = logging.getLogger(__name__)


async def remove_everything(options: LaunchOptions) -> list[str]:
    """Remove interfaces, firewall table and saved state. Returns warnings for the user.

    Raises UserError if a daemon uses the state.
    """
    with _locked_store(options) as store:
        options = replace(options, bridge=saved_bridge(store.load()) or options.bridge)
        warnings = await _record_cut_off(options, store)
        await remove_from_kernel(options)
        await docker.remove_networks(options, store.load())
    remove_state(options)
    return warnings


async def _record_cut_off(options: LaunchOptions, store: Store) -> list[str]:
    """Record the running containers that are about to lose their network. Returns warnings."""
    policies = PolicyStore(store.load(), keep=lambda _: None).all()  # only reads, so it saves nothing
    docker_socket = docker.restored_socket(store.load())
    engine = DockerClient(docker_socket) if docker_socket else None
    try:
        endpoints = await list_endpoints(options.bridge)
        return await CutOffContainers(options.state_dir).record(
            endpoints, policies, engine, options.plugin_name
        )
    finally:
        if engine is not None:
            await engine.close()


def remove_state(options: LaunchOptions) -> None:
    """Delete the saved state, and the files that are mounted into containers. No daemon may use them."""
    with suppress(FileNotFoundError):
        shutil.rmtree(options.wait_directory)
    for file in (*(STATE_FILE + suffix for suffix in ("", "-wal", "-shm")), HOST_KEY_FILE, PASSWORD_FILE):
        Path(options.state_dir, file).unlink(missing_ok=True)
    Path(options.state_dir, CLONE_FILE).unlink(missing_ok=True)
    TraefikFiles(options.state_dir).remove()
    if (files := installed_files(options.plugin_name, options.socket)) is not None:
        files.remove()
    safeguards.forget_encryption(options.state_dir)  # last, so a partial reset still needs credentials
    log.info("left the cluster; nothing of it remains on this machine")


async def remove_unused(options: LaunchOptions) -> int:
    """Remove interfaces and firewall table unless containers are connected. State is kept.

    Returns the number of connected containers.
    """
    if not _has_bridge(options.bridge):
        return 0
    # Docker moves the interface of a disconnected container back to the host. So count only the veths whose
    # other end is in another network namespace.
    with Rtnl() as rtnl:
        in_containers = {link.name for link in list_links(rtnl, "veth") if link.peer_namespace is not None}
    connected = sum(endpoint.veth in in_containers for endpoint in await list_endpoints(options.bridge))
    if connected:  # remove only tulle's entries in firewalld's permanent configuration
        await asyncio.to_thread(firewalld_api.remove, options.bridge, keep_runtime=True)
    else:
        with _locked_store(options):
            await remove_from_kernel(options)
    return connected


def _locked_store(options: LaunchOptions) -> closing[Store]:
    """Open the state file. While it is open, its lock keeps a daemon from starting."""
    return closing(Store(Path(options.state_dir) / STATE_FILE))


async def remove_from_kernel(options: LaunchOptions) -> None:
    """Remove all of tulle's kernel objects. Each step does nothing if its object does not exist."""
    bridge = options.bridge
    if _has_bridge(bridge):
        files = ContainerFiles(dns=None, host_conf=options.resolv_conf)
        for endpoint in await list_endpoints(bridge):
            files.remove(endpoint.container.id)
        await redirects.remove_all(bridge)
        await Veths(VethConfig(bridge, options.interface)).remove_all()
    await remove_device(bridge)
    await asyncio.to_thread(remove_wireguard, bridge)
    await asyncio.to_thread(fair_queue.remove_programs)
    await remove_bridge(bridge)
    await Firewall(FirewallConfig(bridge)).remove()
    await asyncio.to_thread(source_routing.remove_routing_rules)
    await asyncio.to_thread(host_access.remove_routing_rule)
    await asyncio.to_thread(node_routes.remove, bridge)
    await asyncio.to_thread(forwarding.turn_off)
    # The tables go last, because the steps above learn from two of them which sysctls to reset.
    await asyncio.to_thread(tables.remove_all)


def _has_bridge(name: str) -> bool:
    return any(name == existing for _, existing in socket.if_nameindex())
