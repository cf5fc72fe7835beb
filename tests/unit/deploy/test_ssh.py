"""Whose ``ssh`` is used, and what a script on a host may print."""

import os
import pwd
import subprocess
import sys
from pathlib import Path

import pytest

from tulle.deploy.ssh import Caller, Failed, Shell
from tulle.errors import UserError


def test_sudo_uses_the_ssh_of_the_user_who_typed_it(monkeypatch: pytest.MonkeyPatch) -> None:
    user = next(one for one in pwd.getpwall() if one.pw_uid)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr("sys.argv", ["/usr/bin/tulle"])
    typed = {"SUDO_USER": user.pw_name, "SUDO_COMMAND": "/usr/bin/tulle host add root@192.0.2.7"}
    assert Caller.find(typed).uid == user.pw_uid
    assert Caller.find({**typed, "SUDO_COMMAND": "/bin/bash"}).name is None  # a shell of root
    assert "user" not in Caller.find({}).process()


def test_a_user_whom_only_the_hosts_tools_know(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr("sys.argv", ["/usr/bin/tulle"])
    typed = {"SUDO_USER": "cloud_login", "SUDO_COMMAND": "/usr/bin/tulle"}
    with pytest.raises(UserError, match="does not find the user 'cloud_login'"):
        Caller.find(typed)
    for tool, output in ("getent", "cloud_login:x:7001:7002::/srv/cloud:/bin/sh"), ("id", "7002 4"):
        (tmp_path / tool).write_text(f"#!/bin/sh\necho {output}\n")
        (tmp_path / tool).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    process = Caller.find(typed).process()
    assert (process["user"], process["group"], process["extra_groups"]) == (7001, 7002, (7002, 4))
    assert process["env"]["HOME"] == "/srv/cloud"


def test_the_agent_of_ssh_is_found_behind_sudo() -> None:
    """It removes the variable from the environment of the command."""
    program = "from tulle.deploy.ssh import Caller; print(Caller.find().process()['env']['SSH_AUTH_SOCK'])"
    as_sudo = ["sh", "-c", 'env -u SSH_AUTH_SOCK "$@"; true', "sh", sys.executable, "-c", program]
    environment = {**os.environ, "SSH_AUTH_SOCK": "/run/agent"}
    done = subprocess.run(as_sudo, env=environment, capture_output=True, text=True, check=True)
    assert done.stdout == "/run/agent\n"


def test_a_full_disk_is_the_reason_whatever_is_printed_after_it(tmp_path: Path) -> None:
    (tmp_path / "package").write_bytes(b"x" * 100_000)
    with pytest.raises(Failed, match=r"/dev/full.*: No space left on device"):
        Shell().put(tmp_path / "package", "/dev/full")


def test_scripts_are_given_on_standard_input() -> None:
    """So no secret is in an argument, and no command reads the rest of the script."""
    assert Shell().run("cat\nprintf 'a b' | tr a c\ntr '\\0' '\\n' </proc/$$/cmdline") == "c bsh\n"


def test_the_reason_of_a_failure_is_its_last_line() -> None:
    with pytest.raises(Failed, match=r"^no room$"):
        Shell().run("echo first >&2; echo no room >&2; false; echo not reached >&2")


def test_unpacking_changes_no_directories_of_others(tmp_path: Path) -> None:
    """Without dpkg. Some distributions have links, or other permissions."""
    package, machine = tmp_path / "package", tmp_path / "machine"
    for folder in (package / "usr" / "bin", package / "lib", machine / "usr" / "bin", machine / "real"):
        folder.mkdir(parents=True)
    (package / "usr" / "bin" / "tulle").touch()
    (package / "lib" / "unit").touch()
    (machine / "lib").symlink_to("real")
    (machine / "usr").chmod(0o555)
    Shell().run(f"tar -cz -C {package} . | extract {machine}")
    assert (machine / "usr").stat().st_mode & 0o777 == 0o555
    assert (machine / "lib").is_symlink()
    assert (machine / "real" / "unit").exists()
    assert (machine / "usr" / "bin" / "tulle").exists()
