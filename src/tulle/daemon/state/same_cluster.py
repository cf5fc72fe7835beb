"""Finds out whether the previous daemon was in the same cluster, so that its unencrypted tunnels may stay.

An encrypted cluster has such tunnels only within its trusted subnets. They outlive the daemon, but must be
closed if the host has changed clusters. ``Plan.allowed_tables`` keeps them if either of two signs is present:

- The VXLAN device has this daemon's *password mark*, a salted hash of the password (``saved_password_mark``).
- The marks differ, but the saved membership shows that the cluster is the same (``resumes_membership``).
"""

from collections.abc import Sequence
from random import Random

from tulle.config.options import LaunchOptions
from tulle.daemon.state.identity import Identity
from tulle.daemon.state.password_mark import new_salt, password_mark, salt_record, saved_salt
from tulle.host.containers.bridge import mac_of_bridge
from tulle.host.state.store import Record, Store
from tulle.mesh.peername import bridge_mac


def saved_password_mark(options: LaunchOptions, store: Store, records: Sequence[Record], rng: Random) -> str:
    """This daemon's password mark. The salt is the saved one, or else is created and saved now.

    The mark is empty without a password, or if all tunnels are encrypted.
    """
    if not options.password or not options.trusted_subnets:
        return ""
    salt = saved_salt(records)
    if salt is None:
        salt = new_salt(rng)
        store.commit([salt_record(salt)])
    # A Kubernetes node hashes a constant, because its password option changes with each rotation although its
    # cluster stays the same. A node that does change clusters loses all its state, including the salt.
    return password_mark("kubernetes" if options.kubernetes else options.password, salt)


async def resumes_membership(identity: Identity, bridge: str) -> bool:
    """Whether the previous daemon ran as this same member, and stored the cluster's password.

    If so, this host is still in the same cluster, because a stored password overrides the options. The marks
    can differ nevertheless: the previous daemon computed its mark at its start, and may have received the
    password later, through a join token or a rotation.
    """
    members = identity.members
    if members is None:
        return False
    ignores_password_option = members.gatekeeper.changed_password or members.is_ephemeral
    if not (ignores_password_option and members.gatekeeper.has_joined):
        return False
    # The bridge's MAC address is derived from the peer ID of the daemon that used it last.
    return await mac_of_bridge(bridge) == bridge_mac(identity.name)
