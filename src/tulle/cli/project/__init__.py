"""The commands ``project up`` and ``project move``, which run Docker Compose on the user's behalf.

``docker`` calls Docker and Compose, and ``up`` is the first command. For the second, ``move`` has the command
line, ``move_steps`` the order of the steps, and ``move_host`` what each step does on one host.
``move_checks`` decides whether a move may begin. ``remote`` runs a ``MoveHost`` over SSH, and ``file_tree``
handles the files. ``container_files`` finds the files that both commands must not delete with a container.
"""
