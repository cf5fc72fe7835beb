"""tulle: an encrypted overlay network with DNS service discovery for containers, without a central control
plane.

The code has three rings, and each imports only itself and the rings below. The pure ring (such as ``mesh``,
``ipam``, ``names`` and ``node``) has state machines without I/O, clock or randomness. ``host`` talks to the
kernel and the disk. The application ring (such as ``core``, ``features``, ``daemon`` and ``cli``) connects
the two. ``docs/dev/architecture.md`` has the full map.
"""

__version__ = "0.17.0"
