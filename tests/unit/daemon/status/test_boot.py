"""The note about a disabled service."""

from pathlib import Path

import pytest

from testlib.problem_codes import provoked_alone
from tulle.daemon.status import boot
from tulle.problems import Code


def test_only_the_disabled_service_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(boot, "is_supervised", lambda: True)
    cgroup, wants = tmp_path / "proc/self/cgroup", tmp_path / "etc/systemd/system/multi-user.target.wants"
    cgroup.parent.mkdir(parents=True)
    wants.mkdir(parents=True)
    cgroup.write_text("0::/system.slice/second-tulle.service\n")
    assert not boot.disabled_service(tmp_path)
    cgroup.write_text("0::/system.slice/tulle.service\n")
    assert "`tulle up`" in provoked_alone(Code.SERVICE_DISABLED, boot.disabled_service(tmp_path))
    (wants / "tulle.service").symlink_to("/usr/lib/systemd/system/tulle.service")
    assert not boot.disabled_service(tmp_path)
