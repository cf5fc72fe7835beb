"""Compares Compose files on tulle with the same files on Docker's bridge: ``make test-compose-files``.

Each file is reduced to its networking and its mounts, its *shape*, and runs with BusyBox in place of its
images. Nothing of a file is executed. Its directories are replaced by empty ones, and its external addresses
by an address of the lab. ``refusals`` lists what a second host would refuse, without running anything.
"""
