"""Runs this version's upgrade checks against a daemon of the previous release."""

import json

from e2e.releases import VERSION_0_15, ReleasedHost, unpack_release


def losses(host: ReleasedHost) -> list[str]:
    """Who would lose access, as the current command lists it. The running daemon stays as it is."""
    was_upgraded, host.upgraded = host.upgraded, True
    try:
        done = host.try_tulle("host", "upgrade", "--check", "--json")
    finally:
        host.upgraded = was_upgraded
    assert done.stdout, done.stderr
    findings = json.loads(done.stdout)["findings"]
    assert done.returncode == bool(findings)
    return [f"{finding['loss']}; {finding['remedy']}" for finding in findings]


def begin_with_0_15(host: ReleasedHost) -> None:
    """Call this before the first start. 0.16 keeps some behaviour of 0.15 on such a host."""
    unpack_release(host, VERSION_0_15)


def to_previous_release(host: ReleasedHost) -> None:
    host.stop()
    unpack_release(host)
    host.relaunch()


def upgrade(host: ReleasedHost) -> None:
    host.stop()
    host.upgraded = True
    host.relaunch()


def downgrade(host: ReleasedHost) -> None:
    host.stop()
    host.upgraded = False
    host.relaunch()
