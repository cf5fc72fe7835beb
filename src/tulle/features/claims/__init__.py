"""Keeps each volume of a Compose project on one host, its published ports with the project, and unrelated
projects with a generic name apart.

A plain ``compose up`` on a second host would start the database again, with an empty volume, and both would
get clients. So the first host that runs a service with data *claims* the service and its volumes, and becomes
their *owner*. Other hosts refuse every container that mounts them. If one runs it anyway, as after a
partition, that container is a *second copy*: it is cut off, and its data is *outdated*.

All decisions are pure functions in ``resources/containers``. This package only observes and applies:

- ``subjects`` translates a container for them, and ``observer`` collects a project's containers and
  directories. ``watch`` notices when a directory changes. ``port_observer`` collects its published ports.
- ``own_claims`` writes what ``claim_plan`` decides. ``stored`` keeps that when this host joins a cluster.
- ``ledger`` answers who owns what. ``commands`` and ``routes`` serve ``tulle project``.
- ``refusals``, ``second_copies`` and ``status``: what happens to containers whose data is elsewhere.
"""
