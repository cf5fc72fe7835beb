"""``status`` reports a host that could start unauthenticated after a loss of its state."""

from pathlib import Path

from features.feature_rig import FeatureRig
from testlib.problem_codes import provoked
from tulle.features.membership.encryption_record import RETRY, EncryptionRecord
from tulle.host.state import safeguards
from tulle.problems import Code


async def test_an_unwritable_record_is_a_problem_until_it_is_written(rig: FeatureRig, tmp_path: Path) -> None:
    state_dir = str(tmp_path / "state")
    path = safeguards.path_of(state_dir, safeguards.ENCRYPTED)
    path.mkdir()
    members = rig.node.members  # it was started with the password "first"
    members.commands.rotate(b"second")
    record = EncryptionRecord(rig.runner, members, state_dir)
    assert await record._write() == RETRY
    assert record.problem is not None
    assert "could start unauthenticated" in provoked(Code.SAFEGUARD_UNWRITABLE, [record.problem])

    path.rmdir()
    members.commands.rotate(b"third")
    assert await record._write() is None
    assert safeguards.replaced_passwords(state_dir) == set(map(safeguards.digest, (b"first", b"second")))
    assert record.problem is None
