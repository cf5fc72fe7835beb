"""The ``tulle`` command line, built on click. Under the name ``weave``, it offers Weave Net's commands.

The subpackages have the commands:

- ``commands``: clients of the daemon's HTTP API.
- ``setup``: the commands that start or configure a host. ``service`` does their work with systemd.
- ``project``: ``project up`` and ``project move``.
- ``weave``: the command table and the flags of ``weave``.

The modules here serve all of them:

- Dispatch: ``main`` is the entry point. It tries the fast path ``plain_status``, and otherwise calls
  ``command_line``. ``command_tree`` is the table of all commands, from which ``click_commands`` loads the one
  that runs. ``program_name`` has the defaults of ``tulle`` and of ``weave``.
- Input and output: ``session``, ``progress``, ``interruptions``, ``completion``, ``other_words``,
  ``durations``, ``password_file``.
- The daemon: ``flags`` defines its options, and ``daemon_process`` starts it.
- ``reference`` and ``manual`` generate documentation from the help texts, which are the commands' docstrings.

Commands must start quickly, so a command's module is imported only when it runs, and many functions import
their dependencies late.
"""
