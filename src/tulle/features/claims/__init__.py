"""Keeps a Compose service with local data on one host, and unrelated projects with a generic name apart.

A plain ``compose up`` on a second host would start the database again, with an empty volume, and both would
get clients. So the first host that runs such a service *claims* it, and becomes its *owner*. Other hosts
refuse its start. If one runs it anyway, as after a partition, that container is a *second copy*: it has no
names and accepts no connections.

The worst outcome is that an empty copy locks out the real one. So only a container that has run claims
anything, a claim ends only if its data is known to be gone, and rival claims are decided by which copy is
more likely to have the data (``resources/containers/claims.py``).

- ``subjects``: what a container claims. ``ledger``: who owns it.
- ``own_claims``: makes, ages and ends this host's claims. ``takeover``: the command that moves them.
- ``unclaimed_data``: tells other hosts about data that has no claim yet.
- ``refusals``, ``second_copies``: what happens to other hosts' containers.
"""
