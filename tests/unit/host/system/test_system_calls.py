"""The daemon also runs on Pythons that were built for an old C library."""

import os
import select
import subprocess

import pytest

from tulle.host.system.system_calls import memfd_create, pidfd_open


def test_without_pidfd_open_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        handle = pidfd_open(process.pid)
        assert not select.select([handle], [], [], 0)[0]
    assert select.select([handle], [], [], 20)[0]
    os.close(handle)
    with pytest.raises(ProcessLookupError):
        pidfd_open(process.pid)


def test_without_memfd_create_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(memfd_create("flags"), "w+b", buffering=0) as file:
        file.write(b"secret")
        assert os.pread(file.fileno(), 10, 0) == b"secret"
        assert os.readlink(f"/proc/self/fd/{file.fileno()}").startswith("/memfd:flags")
