"""The ``weave`` command, for scripts that were written for Weave Net.

``commands`` is its command table, which maps Weave Net's words to tulle's functions. ``flags`` has the flags
and variables that only Weave Net has. ``running_router`` detects Weave Net itself on this host. The defaults
of ``weave`` are in ``tulle.cli.program_name``.
"""
