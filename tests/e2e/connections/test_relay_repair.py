"""Relayed traffic that does not decrypt is reported, and repaired without a restart."""

from pathlib import Path

import pytest

from lab import Lab, Mode, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code

pytestmark = pytest.mark.wireguard

WRONG_SECRETS = """
import os
from tulle.host.sleeve import decryption_failures
decryption_failures.REPAIR_AFTER = decryption_failures.REPORT_AFTER = 1.0
from tulle.host.sleeve import end_to_end
from tulle.node import keys
keys.OVERLAP = 3.0
derive = end_to_end.session_secret
end_to_end.session_secret = lambda *inputs: bytes(32) if os.path.exists("{switch}") else derive(*inputs)
"""
"""A session that begins while the file exists has a wrong secret for good."""


@pytest.mark.mode(Mode.NO_WIREGUARD)
def test_an_undecryptable_session_is_reported_and_replaced(
    lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    switch = tmp_path / "wrong"
    switch.touch()
    (tmp_path / "sitecustomize.py").write_text(WRONG_SECRETS.format(switch=switch))
    one, relay, other = hosts = lab.make_hosts(3)
    lab.cut(one, other)
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
        for host in hosts:
            host.begin_launch("--password", "repaired-by-a-new-key", *([] if host is relay else [relay]))
    for host in hosts:
        host.wait_ready()
    near, far = one.container("near"), other.container("far")
    one.attach(near)
    address = other.attach(far).ip

    def reported() -> str:
        """The ARP request is a broadcast, so the first unicast is the reply."""
        assert not near.pings(address, wait=1)
        return provoked(Code.RELAY_UNDECRYPTABLE, one.report())

    assert other.short in wait_until(reported, 60, "the problem in status")
    switch.unlink()
    wait_until(lambda: near.pings(address, wait=1), 60, "a new session")
    assert str(Code.RELAY_UNDECRYPTABLE) not in [problem["Code"] for problem in one.report()["Problems"]]
