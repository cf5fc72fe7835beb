"""The desired state of everything that tulle owns on this machine, and the loop that restores it.

The values in ``objects`` and ``routing_rules`` can compare themselves with the kernel, and ``reconciler``
repairs the differences. If another process keeps undoing a repair, ``repair_limit`` slows the repairs down,
and ``status`` reports the object.
"""
