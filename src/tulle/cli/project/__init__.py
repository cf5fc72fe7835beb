"""The commands ``project up`` and ``project move``, which run Docker Compose on the user's behalf.

- ``up`` is the command ``project up``, and ``networks`` checks that its services can find each other.
- ``move`` has the command line of ``project move``, ``move_steps`` the order of its steps, and ``move_host``
  what each step does on one host. ``move_checks`` decides whether a move may begin, and ``move_values`` has
  what the two hosts exchange. ``remote`` runs a ``MoveHost`` over SSH, and ``file_tree`` copies the files.
- Both commands use ``docker`` to call Docker and Compose, and ``container_files`` to find the files that they
  must not delete with a container.
"""
