"""The control logic of the data path: which tunnels work, and where frames are forwarded. No I/O.

A *transport* (``transport``) carries Ethernet frames to another host: kernel VXLAN (``vxlan``, shown as
"fastdp"), VXLAN inside kernel WireGuard (``wireguard``), or userspace UDP (``sleeve``). The objects here only
probe paths and report the result; ``tulle.host`` moves the containers' frames.

``forwarding`` turns the mesh's routes into ``tables``, which the daemon writes into eBPF maps. The kernel
keeps forwarding without a daemon, so hosts whose daemon is down stay in the tables (``outages``) while their
kernel replies to echoes (``watch``). No table update may create a forwarding loop.
"""
