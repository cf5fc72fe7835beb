"""Advice for users ("what to do about it") that several error and status messages share."""

JOIN = "the command that `tulle host invite` prints on another host"
"""How to add a host to a cluster."""

REJOIN = f"run `tulle down`, `tulle cluster leave`, and {JOIN}"
"""How to give a cloned host its own peer ID, keys and addresses."""

COPIED_KEY = (
    f"on the copy, {REJOIN}. If somebody else may have made the copy, revoke this host: the key stays valid"
    " until then"
)
"""For two hosts that have the same host key."""

START = "`tulle up`, or without systemd with your `tulle daemon run` command"
"""How to start the daemon of another host."""

WRITABLE_DATA_ROOT = (
    "add Docker's data root to ReadWritePaths (`systemctl edit tulle`), and restart tulle and the container"
)
"""For a daemon that cannot write a Docker container's files, such as its hosts file."""

OVERLAP = "remove one of the networks, and create it with another --subnet"
"""For two networks whose subnets overlap."""


def network_created_twice(where: str) -> str:
    """For two networks with the same name: how to move the containers of one to the other.

    ``where`` says where the containers that must move run, such as "on h2" or "there".

    The move changes the containers' subnet. The text warns of overlaps, because Docker does not start a
    container whose networks overlap.
    """
    return (
        f"stop all its containers {where} for 10 seconds, and start them again; if `status` also reports"
        " networks-overlap, fix that first, or they may not start"
    )


def network_changed(where: str) -> str:
    """For containers that still use the previous definition of a changed network.

    ``where`` says where these containers run, such as "on h2" or "there".
    """
    return (
        f"run `tulle project up --force-recreate` with the changed file {where}; if you started them with"
        " Compose itself, run `docker compose up -d --force-recreate` for the same services instead"
    )


def allowlist_note(rule: str) -> str:
    """The note that commands which add a host print if this host's firewall has an allowlist.

    ``rule`` is the firewall command that admits a host, with the placeholder ADDRESS.
    """
    return f"note: this host's firewall has an allowlist; unless it has the new host's ADDRESS, run `{rule}`"
