"""The daemon's process: creates the core, the features and the runtimes, and serves the HTTP API.

``startup`` has the steps in their order, ``features`` lists the features, and ``cleanup`` lists what a reset
removes. A daemon that stops leaves the kernel's data path in place, so containers stay connected.
"""
