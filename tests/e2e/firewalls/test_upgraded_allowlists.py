"""0.15 opened its port and egress despite the firewall's allowlists. An upgrade ends that."""

from e2e.port_clients import CLIENT, outside_client
from e2e.releases import PASSWORD, VERSION_0_15, released_host
from lab import Lab, wait_until
from lab.reach import ANSWERED, Echo, attempt

FIREWALL = """table inet filter {
    chain input {
        type filter hook input priority 0; policy drop
        iif lo accept; ct state established accept
        ip saddr 10.99.0.222 meta l4proto { tcp, udp } th dport 6783 accept
    }
    chain forward {
        type filter hook forward priority 0; policy drop
        ct state established accept; ip daddr 192.0.2.80 accept
    }
}"""


def test_the_allowlists_apply_after_an_upgrade(lab: Lab) -> None:
    host, client = released_host(lab, VERSION_0_15), outside_client(lab)
    host.nft(FIREWALL)
    host.launch("--password", PASSWORD)
    web = host.container("web")
    host.attach(web)
    web.ip(f"route add default via {host.tulle('daemon', 'expose').split()[0].partition('/')[0]}")

    def open_paths() -> tuple[bool, bool]:
        reaches_port = client.run("timeout", "2", "bash", "-c", f"</dev/tcp/{host.address}/6783", check=False)
        return reaches_port.returncode == 0, attempt(web, CLIENT, 80, wait=2) == ANSWERED

    with Echo(client, 80):
        wait_until(lambda: open_paths() == (True, True))
        host.stop()
        host.upgraded = True
        host.relaunch()
        wait_until(lambda: open_paths() == (False, False))
