"""The ``tulle`` command line, which also runs as ``weave``.

Most commands are thin clients of the daemon's HTTP API (``session``). A few change the host directly: they
start the daemon (``daemon_process``), or manage the service (``service``, ``service_settings``).
``new_host`` combines these for ``init`` and ``join``, and undoes them after a failure.
``command_tree`` is the table of all commands, and ``main`` is the entry point.

Commands must start quickly, so a command's module is imported only when it runs. The docstrings of click
commands are the help texts, from which ``reference`` and ``manual`` generate documentation. Released
spellings of commands and flags must keep working.
"""
