"""``tulle host add`` may stop after any step. The new host then never boots without credentials."""

from pathlib import Path

import pytest

from lab import Lab
from lab.debian import Debian
from systems.install.two_hosts import SSH, can_log_in

SIGNALLING_SSH = """\
#!/bin/sh
tee /run/script | /usr/bin/ssh "$@" || exit
! tail -n 4 /run/script | grep -qaF "$STEP" || kill -"$SIGNAL" $PPID
"""
STEPS = ("copy_atomically", "install_package", "TULLE_PEERS", "tulle up")
"""A part of each script that changes the host."""
FILES = "find / -xdev -iname '*tulle*' ! -path '/mnt/*'"
TIMERS_EXPIRE = "for script in /tmp/tulle-*/abandoned; do sh $script; done"


@pytest.fixture
def hosts(lab: Lab, debian_packages: tuple[Path, Path]) -> tuple[Debian, Debian]:
    first = Debian(lab, "bookworm", packages=SSH, files={"/opt/ssh": SIGNALLING_SSH})
    new = Debian(lab, "bookworm", packages=SSH)
    first.sh(f"chmod +x /opt/ssh; mv {first.put(debian_packages[0])} /mnt/new.deb")
    first.sh("dpkg --install /mnt/new.deb; tulle init")
    can_log_in(first, new)
    lab.switch.rules(f"ether type ip ip saddr {new.address} tcp dport 6783 drop")
    return first, new


def interrupt(first: Debian, new: Debian, step: str, signal: str) -> None:
    """Output fails, as on a closed terminal."""
    add = f"tulle host add --package /mnt/new.deb root@{new.address} >/dev/full 2>&1"
    environment = f"env --default-signal=HUP PATH=/opt:$PATH STEP='{step}' SIGNAL={signal}"
    assert first.sh(f"{environment} {add}", False, 900).returncode == {"HUP": 130, "KILL": 137}[signal]


@pytest.mark.timeout(1800)
def test_stopping_after_any_step_is_safe(hosts: tuple[Debian, Debian]) -> None:
    first, new = hosts
    for step in STEPS:
        interrupt(first, new, step, "HUP")
        assert new.sh(FILES).stdout == "", step
    assert "seconds_left" not in first.sh("tulle token ls --json").stdout
    for step in STEPS:
        interrupt(first, new, step, "KILL")
        new.sh("! systemctl is-enabled tulle || grep -q ^TULLE_INVITATION /etc/default/tulle")
        new.sh(TIMERS_EXPIRE)
        assert new.sh(FILES).stdout == "", step


@pytest.mark.timeout(1800)
def test_only_the_attempts_own_changes_are_undone(hosts: tuple[Debian, Debian]) -> None:
    first, new = hosts
    interrupt(first, new, "install_package", "KILL")
    new.sh(f"tulle init; {TIMERS_EXPIRE}; tulle status")

    new.sh("tulle cluster leave --force; echo '# edited' >>/etc/default/tulle")
    describe = (
        "cat /etc/default/tulle; ls /var/lib/tulle/tulle.db /etc/tulle/encrypted; systemctl is-enabled tulle"
    )
    for preparation in ("systemctl enable tulle", "dpkg --remove tulle"):
        new.sh(preparation)
        before = new.sh(f"set +e; {describe}", check=False).stdout
        interrupt(first, new, "tulle up", "HUP")
        assert new.sh(f"set +e; {describe}", check=False).stdout == before
