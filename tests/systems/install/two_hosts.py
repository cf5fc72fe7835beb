"""The check for every installation method: containers of two machines, and a ping between them."""

import re
from pathlib import Path

from lab import wait_until
from lab.container import count_replies
from lab.debian import REPOSITORY, Debian

SSH = ("openssh-server", "sudo")
"""Packages of machines on which others may log in."""
PING = "ip netns exec client ping"
PEER = "192.0.2.1"
"""The first host in the documentation."""


def connect_containers(one: Debian, two: Debian, tulle: str = "tulle", transport: str = "fastdp") -> None:
    """Attach a container on each machine; the second reaches the first by name, by this transport."""
    one.sh(f"ip netns add web; {tulle} container attach netns:web")
    two.sh(f"ip netns add client; {tulle} container attach netns:client")
    wait_until(lambda: two.sh(f"{PING} -c 1 -W 1 web", check=False).returncode == 0, 60, "a ping by name")
    # The list also names transports that are pending or have failed.
    carried = f"{tulle} status connections | grep -qE 'established +((un)?encrypted +)?({transport}) '"
    wait_until(lambda: one.sh(carried) and two.sh(carried), 60, f"frames go by {transport}")


def can_log_in(one: Debian, *others: Debian, user: str = "root") -> None:
    """Let root of a machine log in to others as this user."""
    one.sh("[ -e ~/.ssh/id_ed25519 ] || ssh-keygen -q -N '' -t ed25519 -f ~/.ssh/id_ed25519")
    one.sh("echo 'StrictHostKeyChecking accept-new' >~/.ssh/config")
    key = one.sh("cat ~/.ssh/id_ed25519.pub").stdout
    for machine in others:
        machine.sh(
            f"cd ~{user}; mkdir -p -m 700 .ssh; echo '{key}' >.ssh/authorized_keys; chown -R {user} .ssh"
        )


class Pings:
    """Twenty a second from the container "client" to "web", until ``lost`` says how many had no answer."""

    def __init__(self, machine: Debian, log: Path) -> None:
        self._machine, self._log = machine, log
        self._process = machine.start(*PING.split(), "-i", "0.05", "-W", "1", "web", log=log)
        wait_until(lambda: "icmp_seq" in log.read_text(), what="the first ping")

    def lost(self) -> int:
        before = self._log.read_text().count("bytes from")
        wait_until(lambda: self._log.read_text().count("bytes from") > before, 60, "another answer")
        self._machine.sh("kill -INT $(pidof ping)")
        self._process.wait(60)
        sent, answered = count_replies(self._log.read_text())
        return max(0, sent - answered - 1)  # of twenty a second, one does not count


def documented(section: str) -> list[str]:
    """The groups of commands in a section of docs/install.md, as they are for the first host of a cluster."""
    page = (REPOSITORY / "docs" / "install.md").read_text()
    text = page.partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    blocks = re.findall(r"^```sh\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    return [block.replace(f" {PEER}", "").strip() for block in blocks]
