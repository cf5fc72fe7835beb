"""scripts/bench-hosts measures what encryption costs, and leaves both hosts as they were."""

import re
from pathlib import Path

import pytest

from lab import Lab
from lab.debian import REPOSITORY, Debian
from systems.install.two_hosts import SSH, can_log_in


@pytest.mark.timeout(1800)
def test_two_hosts(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    one, two = (Debian(lab, "bookworm", packages=SSH) for _ in range(2))
    can_log_in(one, two)
    one.sh(
        f"apt-get install -y {one.put(debian_packages[0])}; tulle init; tulle host add root@{two.address}",
        timeout=900,
    )
    before = one.sh("cat /etc/default/tulle").stdout
    script = one.put(REPOSITORY / "scripts" / "bench-hosts")
    said = one.sh(f"SECONDS_EACH=2 {script} root@{two.address}", timeout=600).stdout
    encrypted, first, unencrypted, second = said.splitlines()
    assert re.fullmatch("encrypted +(wireguard|sleeve)", encrypted)
    assert unencrypted == "unencrypted fastdp"
    for line in (first, second):
        assert re.fullmatch(
            r"  [\d.]+ Gbit/s, round trip \d+ us, processor .*: [\d.]+ here, [\d.]+ there", line
        )
    assert one.sh("cat /etc/default/tulle; ip netns").stdout == before
