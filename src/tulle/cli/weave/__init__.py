"""The ``weave`` command, for scripts that were written for Weave Net.

``commands`` is its table, which maps Weave Net's words to tulle's functions. ``flags`` has the flags and
variables that only Weave Net has. Its defaults are in ``tulle.cli.program_name``.
``running_router`` finds Weave Net itself.
"""
