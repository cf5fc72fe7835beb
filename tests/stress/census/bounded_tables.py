"""The only tables that may grow with age. ``bench/full_tables.py`` measures the large ones."""

BOUNDED = {
    "1,024 released addresses (ipam/released.py)": (
        "ipam.released.ReleasedAddresses._sequence",
        "ipam.space.Space._used",
        "records ipam-released",
    ),
    "name tombstones, for 2 hours (names/tombstones.py)": (
        "names.entry.*",
        "names.record_table.RecordTable._of_origin",
        "names.record_table.RecordTable.entries",
        "names.tombstones.Tombstones._spreading",
        "records name",
    ),
    "8,192 network tombstones and 16,384 empty notes (networks/channel.py, note_channel.py)": (
        "mesh.gossip.removed_records.RemovedRecords._known",
        "networks.note_channel.AdvertisementKey",
        "records network",
    ),
    "64 tombstones of each host, or one for each container (resources/containers/channel.py)": (
        "resources.containers.*",
        "records container-record",
    ),
    "the claim on a removed project's port, for 10 minutes (resources/containers/port_plan.py)": (
        "features.claims.ledger.Ledger._owners",
        "features.claims.own_claims.OwnClaims._deadlines",
        "features.claims.port_observer.PortObserver._followed",
        "resources.port_forms.Port",
    ),
    "8,192 pair counters (host/bpf/pairs.h)": ("map pairs", "host.maps.traffic._Reading.saved"),
    "4,096 announced addresses (host/bpf/dns_cache.h)": ("map dns_announced",),
    "256 cached flows for each CPU": ("host.maps.traffic._Count", "host.maps.traffic._Reading.cached"),
    "262,144 connections, which expire (host/bpf/connections.h)": ("map tracked",),
    "32,768 flows of containers with allow rules (host/bpf/rules.h)": ("map exchanges",),
    "4,096 former pods (features/kubernetes/denials.py)": ("features.kubernetes.denials.Denials._former",),
    "the released pod addresses, until they are reused": (
        "features.kubernetes.stale_connections.StaleConnections._released",
    ),
    "the stored records, which are counted by kind": ("host.state.store.Store._known",),
    "the kernel forgets a silent MAC address after 5 minutes": ("bridge fdb",),
}
"""What grows with each job: each bound, with the patterns of its counts."""

BOUNDED_PER_HOST = {
    "the statements of members, and what follows from them (membership/statement_store.py)": (
        "membership.*",
        "node.host_states.Evidence.removed",
    ),
    "131,072 entries of the ring (ipam/ring.py)": ("ipam.ring.Ring.entries", "ipam.ring.Ring.tokens"),
    "the blocks of the address range": ("networks.host_advertisements.HostAdvertisements._notes_of_block",),
    "8,192 erased hosts (resources/containers/replica.py)": (
        "mesh.gossip.removed_records.RemovedRecords._known",
        "records container-record",
    ),
    "4,096 short IDs": (
        "datapath.forwarding.Forwarding._last_trees",
        "node.short_id_moves.ShortIdMoves._owners",
    ),
    "4,096 hosts (datapath/outages.py, node/host_states.py)": (
        "datapath.outages.Outages._given_up",
        "node.host_states.HostStates._failed_earlier",
    ),
    "4,096 links (mesh/topology/link_failures.py)": ("mesh.topology.link_failures.LinkFailures._failed_at",),
    "1,024 hosts (mesh/links/peer_timeouts.py)": ("mesh.links.peer_timeouts.PeerTimeouts._given_up",),
}
"""The same for each replaced host: see ``sim/whole/test_replaced_hosts.py``."""
