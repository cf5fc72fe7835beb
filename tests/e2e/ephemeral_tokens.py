"""Join tokens for ephemeral hosts."""

from lab import Host, wait_until

PASSWORD = ("--password", "a long enough password")


def invite(host: Host, *words: str) -> str:
    command = ("host", "invite", "--reusable", "--ephemeral", *words)
    return str(wait_until(lambda: host.json(*command), 60, "all hosts support leases")["invitation"])
