"""Deterministic simulation of whole clusters in one process: the real protocol objects on a virtual clock,
without I/O.

Start with ``run.run(scenario, seed)``. A scenario (``scenarios``) is a schedule of ``operations`` and
``checks``. A ``world.World`` executes it on simulated machines, disks and an underlay with NAT, while
``invariants`` are checked after every step. ``shrink`` reduces a failing schedule to a short one.

The same scenario and seed must always give exactly the same run, so all randomness comes from the seed.
"""
