"""IP address management in the daemon: coroutines around the pure allocator (``tulle.ipam``).

The node stores and gossips the allocations. ``shared_range`` also marks the bridge, so that a host that has
lost its state does not bootstrap IPAM a second time and allocate addresses twice.
"""
