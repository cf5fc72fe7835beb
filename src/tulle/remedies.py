"""Advice for users ("what to do about it") that several error and status messages share."""

JOIN = "the command that `tulle host invite` prints on another host"

REJOIN = f"run `tulle down`, `tulle cluster leave`, and {JOIN}"
"""Gives a cloned host its own peer ID, keys and addresses."""

COPIED_KEY = (
    f"on the copy, {REJOIN}. If somebody else may have made the copy, revoke this host: the key stays valid"
    " until then"
)

START = "`tulle up`, or without systemd with your `tulle daemon run` command"
"""How to start the daemon of another host."""

WRITABLE_DATA_ROOT = (
    "add Docker's data root to ReadWritePaths (`systemctl edit tulle`), and restart tulle and the container"
)

OVERLAP = "remove one of the networks, and create it with another --subnet"


def network_created_twice(where: str) -> str:
    """``where`` is the place of the containers that must move, such as "on h2" or "there".

    Docker does not start a container whose networks overlap, and their move gives them another subnet.
    """
    return (
        f"stop all its containers {where} for 10 seconds, and start them again; if `status` also reports"
        " networks-overlap, fix that first, or they may not start"
    )


def network_changed(where: str) -> str:
    return f"run `docker compose up -d --force-recreate` with the changed file {where}"


def allowlist_note(rule: str) -> str:
    """For the commands that add a host. ``rule``: a command with the placeholder ADDRESS."""
    return f"note: this host's firewall has an allowlist; unless it has the new host's ADDRESS, run `{rule}`"
