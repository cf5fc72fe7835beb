"""Compose services across hosts: where each belongs, and whether it runs.

tulle schedules nothing. ``tulle project up`` asks its own daemon which services belong to its host, and runs
Compose with them. The rules are in ``resources/containers/placement.py``.

- ``compose_model`` translates Compose's services and this host's containers for those rules.
- ``directory`` collects the containers and claims of all hosts, and ``routes`` serves the commands.
- ``pinning`` enforces the label ``tulle.hosts`` under plain Compose.
- ``status`` reports services that run nowhere, or twice by accident.
"""
