"""The control logic of the data path: which tunnels work, and where frames are forwarded. No I/O.

A ``transport`` carries frames to another host: ``vxlan`` (shown as "fastdp"), ``wireguard`` or ``sleeve``.
The objects here only probe paths and report the result; ``tulle.host`` moves the containers' frames. The
probes are in ``echo`` and ``heartbeat``, their frames in ``tap_frame`` and ``checksum``, their results in
``path_quality``, and their timing in ``probe_schedule``, ``due_times`` and ``traffic_report``.

``forwarding`` turns the mesh's routes into ``tables``, which the daemon writes into eBPF maps. ``multicast``
prunes the broadcast trees, and ``relay_tables`` are for kernel relays. The kernel keeps forwarding without a
daemon, so hosts whose daemon is down stay in the tables (``outages``) while their kernel replies to echoes
(``watch``). No table update may create a forwarding loop.
"""
