"""An upgrade cuts no host off, so its allowlists hold only after the command that ``status`` prints."""

from e2e.port_clients import CLIENT, outside_client
from e2e.releases import PASSWORD, released_host
from lab import Lab, wait_until
from lab.reach import ANSWERED, Echo, attempt
from testlib.advice import followed
from tulle.problems import Code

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


def test_an_upgraded_host_stays_open_until_the_user_switches(lab: Lab) -> None:
    host, client = released_host(lab), outside_client(lab)
    host.nft(FIREWALL)
    host.launch("--password", PASSWORD)
    web = host.container("web")
    host.attach(web)
    web.ip(f"route add default via {host.tulle('daemon', 'expose').split()[0].partition('/')[0]}")
    host.stop()
    host.upgraded = True
    host.relaunch()

    def restart_with_option(command: str) -> None:
        host.stop()
        host.launch("--password", PASSWORD, *command.split()[2:])

    def open_paths() -> tuple[bool, bool]:
        reaches_port = client.run("timeout", "2", "bash", "-c", f"</dev/tcp/{host.address}/6783", check=False)
        return reaches_port.returncode == 0, attempt(web, CLIENT, 80, wait=2) == ANSWERED

    with (
        Echo(client, 80),
        followed(Code.MESH_PORT_UNRESTRICTED, host.report) as for_port,
        followed(Code.EGRESS_UNRESTRICTED, host.report) as for_egress,
    ):
        wait_until(lambda: open_paths() == (True, True))
        for advice in (for_port, for_egress):
            advice.run(restart_with_option, "tulle set")
        assert open_paths() == (False, False)
