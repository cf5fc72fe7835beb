"""A project with dnsmasq, and nginx in front of two applications, behaves on two hosts as on one bridge."""

import json
from collections import Counter
from functools import partial

from compose_executable import TEMPORARY, executable

from lab import Container, Lab, wait_until
from lab.engine_image import DNSMASQ, HOST_LIBRARIES
from lab.engines import IMAGE, Engine, joined_engines

OUTSIDE, PUBLIC_NAME, PUBLIC_ADDRESS = "10.99.0.53", "shop.example.org", "192.0.2.80"
REPLICAS = 3
APPLICATION = """listen 80; listen [::]:80; root /tmp;
allow 10.0.0.0/8; allow 172.16.0.0/12; allow 192.168.0.0/16; deny all;"""
PROXY = "listen 80; location /shop/ { proxy_pass http://shop/; } location /blog/ { proxy_pass http://blog/; }"
EXPECTED = {
    "responses": {"shop": 12, "blog": 12},
    "public name in the LAN": PUBLIC_ADDRESS,
    "service name in the LAN": "",
    "public name over TCP": PUBLIC_ADDRESS,
    "replicas that glibc uses": REPLICAS,
    "IPv6 addresses": "",
}


def compose_file(driver: str, dns_port: int) -> str:
    volumes = [*HOST_LIBRARIES, f"{executable('unpack-nginx')}:/nginx:ro"]
    common = {"image": IMAGE, "stop_signal": "SIGKILL", "volumes": volumes}

    def nginx(server: str, prepare: str) -> dict[str, object]:
        http = f"access_log off; {TEMPORARY} server {{ {server} }}"
        config = f"daemon off; user root; pid /tmp/pid; events {{}} http {{ {http} }}"
        script = f'echo "$$0" >/tmp/conf; {prepare}; exec /nginx -e stderr -c /tmp/conf'
        return {**common, "command": ["sh", "-c", script, config]}

    services = {
        "shop": nginx(APPLICATION, "echo shop >/tmp/index.html") | {"hostname": PUBLIC_NAME},
        "blog": nginx(APPLICATION, "echo blog >/tmp/index.html") | {"scale": REPLICAS},
        "proxy": nginx(PROXY, "until ping -c1 shop && ping -c1 blog; do sleep 0.2; done"),
        "dns": {
            **common,
            "command": [*DNSMASQ, f"--server={OUTSIDE}"],  # its cache would keep one wrong answer
            "ports": [f"{dns_port}:53/udp"],
        },
    }
    return json.dumps({"services": services, "networks": {"default": {"driver": driver}}})


def check(front: Engine, project: str, lan: Container, dns_port: int) -> bool:
    def in_proxy(script: str) -> str:
        return front.inside(f"{project}-proxy-1", "sh", "-c", script, check=False)

    def from_lan(name: str) -> str:
        return lan.run("dig", "+short", "-p", str(dns_port), f"@{front.host.address}", name).stdout.strip()

    fetch = "for n in $(seq 12); do for to in shop blog; do /bin/busybox wget -qO- 127.0.0.1/$to/; done; done"
    first_addresses = "for n in $(seq 40); do /usr/bin/getent ahosts blog | head -n 1; done"
    observed = {
        "responses": Counter(in_proxy(fetch).split()),
        "public name in the LAN": from_lan(PUBLIC_NAME),
        "service name in the LAN": from_lan("blog."),
        "public name over TCP": in_proxy(f"/usr/bin/dig +short +tcp @dns {PUBLIC_NAME}"),
        "replicas that glibc uses": len(set(in_proxy(first_addresses).splitlines())),
        "IPv6 addresses": in_proxy("/bin/busybox ip -6 address show scope global | grep inet6"),
    }
    assert observed == EXPECTED
    return True


def test_two_hosts_behave_like_one_bridge(lab: Lab) -> None:
    first, second = joined_engines(lab, 2)
    lan = lab.container("lan")
    lab.switch.plug(lan, "eth0", "plan")
    lan.ip(f"address add {OUTSIDE}/24 dev eth0", "link set lo up")
    lan.start(
        *DNSMASQ, "--conf-file=", "--no-hosts", "--local=/#/", f"--host-record={PUBLIC_NAME},{PUBLIC_ADDRESS}"
    )
    compose = executable("docker-compose")
    for engine in (first, second):
        engine.host.ip(f"route add default via {OUTSIDE}")

    for driver, front, dns_port in (("bridge", first, 5301), ("tulle", second, 5302)):
        project, text = f"on{driver}", compose_file(driver, dns_port)
        for engine, services in ((first, ["shop", "blog"]), (front, ["proxy", "dns"])):
            command = compose, "-p", project, "-f", "-", "up", "--detach", "--no-deps", *services
            engine.host.run(*command, text=text, env=engine.host.environment(), timeout=120)
            front.wait_network(f"{project}_default")
        wait_until(partial(check, front, project, lan, dns_port), 90, f"the project works on {driver}")

    check_requested_ipv6(first, second)


def check_requested_ipv6(first: Engine, second: Engine) -> None:
    """With ``--ipv6``, the address that Docker shows works from the other host. Others have none."""
    first.docker("network", "create", "-d", "tulle", "--ipv6", "six")
    second.wait_network("six")
    for engine in (first, second):
        engine.run("dual", options=["--network", "six"])
    second.docker("network", "connect", "tulle", "dual")
    for client, server in ((first, second), (second, first)):
        shown = server.inspect("dual")["NetworkSettings"]["Networks"]["six"]["GlobalIPv6Address"]
        wait_until(partial(client.inside, "dual", "ping", "-c1", "-W1", shown), what=f"{shown} responds")
    assert "inet6" not in second.inside("dual", "ip", "address", "show", "eth1")
