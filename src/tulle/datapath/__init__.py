"""The control logic of the data path: which tunnels work, and where frames are forwarded. No I/O.

A ``transport`` carries frames to another host: ``vxlan`` (shown as "fastdp"), ``wireguard`` or ``sleeve``.
The objects here only probe paths and report the result; ``tulle.host`` moves the containers' frames. The
transports share these modules:

- ``echo`` and ``heartbeat`` are the probes, and ``tap_frame`` encodes their frames. ``checksum`` computes IP
  checksums.
- ``path_quality`` averages the results.
- ``probe_schedule``, ``due_times`` and ``traffic_report`` decide when to probe.

``forwarding`` turns the mesh's routes into ``tables``, which the daemon writes into eBPF maps. ``multicast``
prunes the broadcast trees, and ``relay_tables`` are for kernel relays. The kernel keeps forwarding without a
daemon, so hosts whose daemon is down stay in the tables (``outages``) while their kernel replies to echoes
(``watch``). No table update may create a forwarding loop.
"""
