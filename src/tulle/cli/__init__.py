"""The ``tulle`` command line, which also runs as ``weave``.

``commands`` has the clients of the daemon's HTTP API, ``setup`` the commands that start or configure a host,
and ``service`` what these do with systemd. The modules here serve all of them:

- Dispatch: ``main`` is the entry point of the ``command_line``, with a fast path for ``plain_status``.
  ``command_tree`` is the table of all commands, from which ``click_commands`` loads one.
- Input and output: ``session``, ``progress``, ``interruptions``, ``completion``, ``other_words``,
  ``durations``, ``password_file``.
- The daemon's ``flags``, and its ``daemon_process``.
- ``program_name`` has the defaults of ``tulle`` and of ``weave``, whose table is in the package ``weave``.
- ``reference`` and ``manual`` generate documentation from the help texts, which are the commands' docstrings.

Commands must start quickly, so a command's module is imported only when it runs.
"""
