"""The only tables that may grow with each job. ``bench/full_tables.py`` measures the large ones."""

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
    "8,192 network tombstones and 16,384 empty notes (networks/channel.py, host_advertisements.py)": (
        "mesh.gossip.removed_records.RemovedRecords._known",
        "networks.host_advertisements.AdvertisementKey",
        "records network",
    ),
    "8,192 pair counters (host/bpf/pairs.h)": ("map pairs", "host.maps.traffic._Reading.saved"),
    "256 cached flows for each CPU": ("host.maps.traffic._Count", "host.maps.traffic._Reading.cached"),
    "262,144 connections, which expire (host/bpf/connections.h)": ("map tracked",),
    "32,768 flows of containers with allow rules (host/bpf/rules.h)": ("map exchanges",),
    "4,096 former pods (features/kubernetes/denials.py)": ("features.kubernetes.denials.Denials._former",),
    "the released pod addresses, until they are reused": (
        "features.kubernetes.stale_connections.StaleConnections._released",
    ),
    "the stored records, which are counted by kind": ("host.store.Store._known",),
    "the kernel forgets a silent MAC address after 5 minutes": ("bridge fdb",),
}
"""Each bound, with the patterns of its counts."""
