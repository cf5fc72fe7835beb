"""Bugs for ``scripts/stress mutants``. Each replaces a text that occurs once in a file of ``src/tulle``."""

from dataclasses import dataclass

from tulle.sim.promises import Promise


@dataclass(frozen=True)
class Bug:
    """It must break one of the ``promises``. Histories with the kind of ``fault`` are played first.

    ``test``: this test of CI, below ``tests``, replaces the histories, which have no ephemeral hosts and
    few kernel relays.
    """

    promises: tuple[Promise, ...]
    file: str
    old: str
    new: str
    fault: str = ""
    test: str = ""


_CUT_OFF = Promise.REACHABILITY, Promise.NAMES, Promise.NO_FALSE_FAILOVER
"""Hosts that do not find each other break all three."""
_RELAYS = "sim/whole/test_kernel_relays.py"
_HEIRS = "sim/members/test_ephemeral.py::test_its_names_do_not_pass_to_the_heirs_of_its_addresses"
_CLAIMS = "sim/whole/test_claims.py"

BUGS = {
    "only-services-are-claimed": Bug(
        (Promise.ONE_COPY,),
        "resources/containers/data_owners.py",
        "            elif owners:\n",
        "            elif False:\n",
        test=_CLAIMS,
    ),
    "a-copy-that-has-lost-is-forgotten": Bug(
        (Promise.NO_OUTDATED_COPY,),
        "resources/containers/claim_plan.py",
        "if used := [volume for volume in volumes if not volume.is_awaited]:",
        "if used := []:",
        test=_CLAIMS,
    ),
    "data-of-a-removed-host-is-free": Bug(
        (Promise.NO_OUTDATED_COPY,),
        "resources/containers/departures.py",
        "return has_volumes or any(",
        "return False and any(",
        test=_CLAIMS,
    ),
    "a-further-mount-stops-the-owner": Bug(
        (Promise.OWNER_STARTS,),
        "resources/containers/data_owners.py",
        "        if self.is_owner(host, container.service):\n            return None\n",
        "",
        test=_CLAIMS,
    ),
    "a-port-is-free-after-down": Bug(
        (Promise.PORT_OWNER,),
        "resources/containers/port_plan.py",
        ' and is_due(("unused", claim.key), kept_seconds):',
        ":",
        test=_CLAIMS,
    ),
    "search-ends-after-an-hour": Bug(
        (*_CUT_OFF, Promise.AGREEMENT),
        "mesh/dialing/search.py",
        "        turn = self._retry_at if target.peer",
        "        if target.last_attempt > self._lost_at.get(target.peer, math.inf) + 3600:\n"
        "            return math.inf\n"
        "        turn = self._retry_at if target.peer",
        "hour of partition",
    ),
    "address-book-is-not-restored": Bug(
        _CUT_OFF,
        "node/wiring.py",
        "address_book=restored_address_book(records),",
        "address_book={},",
        "boot scattered hosts",
    ),
    "segments-are-full-size": Bug(
        (*_CUT_OFF, Promise.UNINTERRUPTED_TRAFFIC),
        "mesh/tcp_options.py",
        "MSS = 536",
        "MSS = 1440",
        "limit mtu",
    ),
    "dropped-connection-is-not-replaced": Bug(
        (Promise.NAMES, Promise.UNINTERRUPTED_TRAFFIC),
        "mesh/liveness.py",
        "if link.silent and link.may_be_dropped:",
        "if False:",
        "restart router",
    ),
    "removal-of-a-name-is-ignored": Bug(
        (Promise.NAMES,),
        "names/nameserver.py",
        "return old is None or entry.replaces(old)",
        "return old is None or (entry.live and entry.replaces(old))",
        "stop containers",
    ),
    "answers-are-cached-for-ever": Bug(
        (Promise.NAMES, Promise.NO_FALSE_FAILOVER),
        "names/directory.py",
        "        self._addresses.pop(name, None)\n",
        "",
    ),
    "dns-never-fails-back": Bug(
        (Promise.NO_FALSE_FAILOVER,),
        "names/directory.py",
        "            self.failed = hosts\n",
        "            self.failed |= hosts\n",
        "single power loss",
    ),
    "stopped-daemon-counts-as-failed-for-ever": Bug(
        (Promise.NO_FALSE_FAILOVER,),
        "node/host_states.py",
        "(evidence.probed - evidence.answered - evidence.routed) & self._failed_earlier.keys()",
        "set(self._failed_earlier)",
        "single power loss",
    ),
    "restart-clears-the-tables": Bug(
        (Promise.UNINTERRUPTED_TRAFFIC,),
        "node/datapath.py",
        "Forwarding(now, adopted,",
        "Forwarding(now, None,",
        "restart daemon",
    ),
    "hosts-without-a-daemon-are-forgotten": Bug(
        (Promise.UNINTERRUPTED_TRAFFIC,),
        "datapath/outages.py",
        "min(self.heard + SILENCE, self.unexpected + RESTART)",
        "self.heard + 0.1",
        "restart daemon",
    ),
    "failover-takes-6-s": Bug(
        (Promise.FAILOVER,),
        "datapath/watch.py",
        "limit = SUSPECT_FAILED_AFTER if short_id in suspects else FAILED_AFTER",
        "limit = 50",
        "single power loss",
    ),
    "dns-keeps-failed-hosts": Bug(
        (Promise.FAILOVER,),
        "names/directory.py",
        "if not self.failed and not self.drained:",
        "if not self.drained:",
        "single power loss",
    ),
    "lone-host-refuses-containers": Bug(
        (Promise.CONTAINERS_START,),
        "ipam/pending_requests.py",
        "        address = self._owned.first_free(request.wanted)\n",
        "        if not self._directory.reachable - {self._owned.me}:\n"
        "            self._journal.refuse(ticket, self._exhausted(request))\n"
        "            return True\n"
        "        address = self._owned.first_free(request.wanted)\n",
        "boot site without uplink",
    ),
    "containers-wait-for-all-owners": Bug(
        (Promise.CONTAINERS_START,),
        "ipam/pending_requests.py",
        "        address = self._owned.first_free(request.wanted)\n",
        "        if set(self._owned.ring.owners) - self._directory.reachable - {self._owned.me}:\n"
        "            return False\n"
        "        address = self._owned.first_free(request.wanted)\n",
        "cut off site",
    ),
    "donor-gives-away-used-addresses": Bug(
        (Promise.UNIQUE_ADDRESSES,),
        "ipam/space.py",
        "        for run in self.free_runs(within):\n            total += run.size",
        "        for run in self._owned_in(within):\n            total += run.size",
        "use up addresses",
    ),
    "address-is-used-before-it-is-stored": Bug(
        (Promise.UNIQUE_ADDRESSES,),
        "node/write_ahead.py",
        "self._answers.append(event)",
        "self._events.append(event)",
        "crash while writing",
    ),
    "shared-names-are-visible-to-all": Bug(
        (Promise.ISOLATED_NAMES,),
        "names/visible.py",
        "return self.view.shared and not self.is_isolated(address)",
        "return not self.is_isolated(address)",
    ),
    "answers-are-not-filtered": Bug(
        (Promise.ISOLATED_NAMES,),
        "names/visible.py",
        "self._directory.addresses(name) if self._is_on(subnet, address)}",
        "self._directory.addresses(name)}",
    ),
    "fenced-host-announces-its-names": Bug(
        (Promise.NAME_OWNER,),
        "node/leases/channel.py",
        "names.set_fenced(self.holder.is_fenced, now)",
        "names.set_fenced(False, now)",
        test=_HEIRS,
    ),
    "withdrawn-names-are-sent-as-live": Bug(
        (Promise.NAME_OWNER,),
        "names/nameserver.py",
        "entry.live and entry.key.origin == self.peer\n        return Entry(",
        "entry.live and entry.key.origin != self.peer\n        return Entry(",
        test=_HEIRS,
    ),
    "only-dns-names-are-withdrawn": Bug(
        (Promise.POLICY_OWNER,),
        "names/nameserver.py",
        "is_withdrawn = self._is_fenced and entry.live",
        'is_withdrawn = self._is_fenced and "_" not in entry.key.hostname and entry.live',
        test=_HEIRS,
    ),
    "fence-ignores-hosts-without-dns-names": Bug(
        (Promise.POLICY_OWNER,),
        "names/nameserver.py",
        "        if is_fenced == self._is_fenced:\n",
        '        is_fenced &= any("_" not in key.hostname for key in self._table.own_keys())\n'
        "        if is_fenced == self._is_fenced:\n",
        test=_HEIRS,
    ),
    "forgotten-key-means-plaintext": Bug(
        (Promise.NO_PLAINTEXT,),
        "node/keys.py",
        "self._keyless.update(non_members, self._records.keys(), now.mono)",
        "self._keyless.peers = frozenset({*others, *view.keys} - self._peer_keys.keys() - {self._me})",
        "restart daemon",
    ),
    "wireguard-relays-get-plaintext": Bug(
        (Promise.NO_PLAINTEXT,),
        "node/mesh_view.py",
        "        relays=relays,\n",
        "        relays={},\n",
        "cut links",
    ),
    "restart-clears-the-kernel-relay": Bug(
        (Promise.UNINTERRUPTED_TRAFFIC,),
        "node/kernel_relays.py",
        "if self._transport.address_of(peer) in tunnels}",
        "if peer in ends}",
        test=f"{_RELAYS}::test_traffic_continues_without_a_daemon[1]",
    ),
    "failed-kernel-relay-stays-in-use": Bug(
        (Promise.REACHABILITY,),
        "node/wireguard_direct_paths.py",
        "self.direct().items() if self.works(peer)}",
        "self.direct().items()}",
        test=f"{_RELAYS}::test_the_sleeve_stays_if_the_relay_forwards_nothing",
    ),
    "networks-are-not-gossiped": Bug(
        (Promise.AGREEMENT,), "node/node.py", "            parts.networks,\n", ""
    ),
    "used-addresses-are-not-gossiped": Bug(
        (Promise.AGREEMENT,), "node/node.py", "            parts.advertisements,\n", ""
    ),
    "digests-are-sent-every-second": Bug(
        (Promise.IDLE_COST,),
        "mesh/gossip/router.py",
        "PERIOD_SECONDS = 30.0",
        "PERIOD_SECONDS = 1.0",
        "idle cost",
    ),
    "heartbeats-are-too-frequent": Bug(
        (Promise.IDLE_COST,),
        "mesh/links/connection.py",
        "            self._heartbeat = now.mono + HEARTBEAT_SECONDS\n",
        "            self._heartbeat = now.mono + 0.25\n",
        "idle cost",
    ),
    "heartbeat-requests-loop": Bug(
        (Promise.OUTAGE_COST,),
        "mesh/inbound.py",
        "add_message(Heartbeat())",
        "add_message(HeartbeatRequest())",
        "hang",
    ),
    "failed-hosts-get-too-many-echoes": Bug(
        (Promise.OUTAGE_COST,),
        "datapath/watch.py",
        "max(FAILED_INTERVAL, len(self._targets) / MAX_FAILED_ECHOES)",
        "0.0",
        "cut off site",
    ),
}
