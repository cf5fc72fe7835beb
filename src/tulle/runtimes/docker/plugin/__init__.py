"""The network plugin: Docker's remote network and IPAM drivers, served by the daemon.

It stores Docker's networks in the state file, creates veth pairs for endpoints, and creates the cluster's
networks in the local engine. While no daemon runs, ``responder`` serves the socket, so that Docker does not
hang.

The driver stores a *record* of each Docker network. Such a network is either a part of the shared network, if
it has ``--ipam-driver tulle``, or this engine's copy of an isolated network.
"""
