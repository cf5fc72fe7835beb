"""Processes on a host with systemd-resolved reach containers by their names."""

import re
from pathlib import Path

import pytest

from lab import Lab, Mode, wait_until
from lab.debian import Debian

pytestmark = pytest.mark.mode(Mode.BARE)  # as the host with the package

ROUTER = "10.99.0.254"
OF_THE_LAN = f"resolvectl dns eth0 {ROUTER}"
ORACLE_CLOUD = """
iptables -A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
iptables -A INPUT -i lo -j ACCEPT
iptables -A INPUT -j REJECT --reject-with icmp-host-prohibited
iptables -N cloud
iptables -A cloud -d 169.254.2.0/24 -p tcp -m owner --uid-owner 0 --dport 3260 -j ACCEPT
iptables -A cloud -d 169.254.0.0/16 -p tcp -m tcp -m comment --comment cloud -j REJECT --reject-with tcp-reset
iptables -A cloud -d 169.254.0.0/16 -p udp -m udp -m comment --comment cloud -j REJECT
iptables -A OUTPUT -d 169.254.0.0/16 -j cloud
"""
REPORT_VERSION_249 = """
cat >/usr/local/bin/resolvectl <<'END'
#!/bin/sh
[ "$1" = --version ] || exec /usr/bin/resolvectl "$@"
echo systemd 249
END
chmod +x /usr/local/bin/resolvectl
systemctl restart tulle
"""
"""Ubuntu 22.04 has that version, but no Debian release that can run the package."""
CLIENT = r"""
import socket, sys, time
query = b"id\1\0\0\1\0\0\0\0\0\0\2db\5tulle\10internal\0\0\1\0\1"
while True:
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(0.5)
        client.sendto(query, (sys.argv[1], 53))
        try:
            reply = client.recv(512)
            print(socket.inet_ntoa(reply[-4:]) if reply[7] else f"rcode {reply[3] & 15}", flush=True)
        except TimeoutError:
            print("no reply", flush=True)
    time.sleep(0.1)
"""


@pytest.mark.timeout(1800)
def test_curl_on_the_host(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    one, two = Debian(lab, "trixie", packages=["systemd-resolved", "curl", "dbus"]), lab.host()
    router = lab.container("router")
    lab.switch.plug(router, "eth0", "prouter")
    router.ip(f"address add {ROUTER}/24 dev eth0")
    records = "--address=/printer.example/192.0.2.9"
    router.start("dnsmasq", "--keep-in-foreground", "--conf-file=", "--pid-file=", "--no-resolv", records)
    one.sh(f"ip route add default via {ROUTER}; {OF_THE_LAN}")
    one.sh("ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf")
    others = "ip route; cat /run/systemd/resolve/resolv.conf /etc/resolv.conf; getent hosts printer.example"
    before = wait_until(lambda: one.sh(others).stdout, what="the DNS server of the LAN answers")

    one.sh(f"apt-get install -y {one.put(debian_packages[0])}")
    one.sh("tulle init --unauthenticated --container-ipv6 always")
    two.launch(one.address)
    box = two.container("web")
    two.attach(box, "--hostname", "web")
    page = two.directory / "index.html"
    page.write_text("the page")
    box.start("python3", "-m", "http.server", "--bind", "::", "--directory", page.parent, "80")

    def answers() -> bool:
        return one.sh("curl --max-time 5 http://web.tulle.internal", check=False).stdout == "the page"

    wait_until(answers, what="the container of the other host answers")
    assert "OnThisHost: through systemd-resolved" in one.sh("tulle status").stdout
    assert one.sh(others).stdout == before
    for change in ("systemctl restart systemd-resolved", "resolvectl revert tulle", "ip link delete tulle"):
        one.sh(change)
        wait_until(answers, what=f"it answers after {change}")
    oracle_cloud = "type filter hook output priority 0; ip daddr 169.254.0.0/16 reject"
    one.host.nft(f"table ip cloud {{ chain output {{ {oracle_cloud}; }}; }}")
    wait_until(
        lambda: one.sh("resolvectl flush-caches") and answers(), what="it answers behind that firewall"
    )
    one.sh("systemctl stop tulle; resolvectl flush-caches")
    assert one.sh(others).stdout == before, "without the daemon"
    one.sh("tulle cluster leave --force")
    assert "tulle" not in one.sh("resolvectl status").stdout


@pytest.mark.timeout(1800)
def test_older_versions_behind_the_firewall_of_oracle_cloud(
    lab: Lab, debian_packages: tuple[Path, Path]
) -> None:
    machine = Debian(lab, "bookworm", packages=["systemd-resolved", "dbus", "iptables"])
    machine.sh("ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf" + ORACLE_CLOUD)
    machine.sh(f"dpkg --install {machine.put(debian_packages[0])}; tulle init")
    machine.sh("ip netns add web; tulle container attach netns:web")
    lookup = "resolvectl flush-caches; timeout 4 getent ahostsv4 web.tulle.internal"
    wait_until(lambda: machine.sh(f"{lookup}; tulle status --check"), what="systemd 252 needs no rule")

    machine.sh(REPORT_VERSION_249)
    remedy = wait_until(lambda: re.search("`(iptables [^`]+)`", machine.sh("tulle status").stdout))
    wait_until(lambda: machine.sh(lookup, check=False).returncode == 2, what="lookups fail without a timeout")
    assert remedy is not None
    machine.sh(" ".join(remedy[1].split()))
    wait_until(lambda: machine.sh(f"{lookup}; tulle status --check"), what="the printed rule works")


@pytest.mark.timeout(1800)
def test_no_name_is_denied_while_the_service_restarts(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    """Neither to a container, whose own DNS server denies all names, nor to a process of the host."""
    one, two = Debian(lab, "trixie", packages=["systemd-resolved", "curl", "dbus"]), lab.host()
    router = lab.container("router")
    lab.switch.plug(router, "eth0", "prouter")
    router.ip(f"address add {ROUTER}/24 dev eth0")
    router.start("dnsmasq", "--keep-in-foreground", "--conf-file=", "--pid-file=", "--local=/#/", "-R")
    one.sh(f"ip route add default via {ROUTER}; {OF_THE_LAN}")
    one.sh(f"apt-get install -y {one.put(debian_packages[0])}")
    one.sh("tulle init --unauthenticated --container-ipv6 always")
    two.launch(one.address)
    address = str(two.attach(two.container("db"), "--hostname", "db").ip)
    one.sh("ip netns add client; tulle container attach netns:client")
    logs = {server: lab.directory / server for server in (ROUTER, "127.0.0.53")}
    for (server, log), place in zip(logs.items(), (("ip", "netns", "exec", "client"), ()), strict=True):
        command = one.words(*place, "/usr/lib/tulle/bin/python3", "-c", CLIENT, server)
        with log.open("w") as output:
            one.host.start(*command, output=output)

    def wait_for_answers() -> None:
        for log in logs.values():
            seen = len(log.read_text())
            wait_until(
                lambda log=log, seen=seen: address in log.read_text()[seen:], 30, f"{log.name} answers"
            )

    wait_for_answers()
    since = {log: len(log.read_text()) for log in logs.values()}
    for restart in (
        "systemctl restart tulle",
        "tulle set --dns-ttl 2",
        f"apt-get install -y {one.put(debian_packages[1])}",
        "systemctl kill --signal KILL tulle; sleep 1",
        "systemctl stop tulle; sleep 5; systemctl start tulle",
    ):
        one.sh(restart)
        wait_for_answers()
        for log, start in since.items():
            assert "rcode 3" not in log.read_text()[start:], f"NXDOMAIN from {log.name} after {restart}"
