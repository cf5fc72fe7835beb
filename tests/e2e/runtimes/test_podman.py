"""Containers of Podman, on hosts with different versions."""

import json
import os
import signal
from pathlib import Path

import pytest

from lab import Container, Host, Lab, Mode, run, wait_until
from lab.debian import REPOSITORY
from lab.podman import IMAGE, NewPodmanHost, PodmanHost, missing

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing())

SERVER = "while true; do echo answer | nc -l -p 80; done"


def port_answers(client: Host, address: object, port: int) -> bool:
    """Whether ``SERVER`` answers at a published port."""
    ask = ("timeout", "5", "bash", "-c", f"exec 3<>/dev/tcp/{address}/{port}; cat <&3")
    return "answer" in client.run(*ask, check=False).stdout


def test_podman_with_cni(lab: Lab) -> None:
    """Addresses, names on all hosts, aliases, published ports, isolated networks, restart and removal."""
    one, two = lab.host(kind=PodmanHost), lab.host()
    one.launch()
    two.launch(one)
    lab.wait_connected([one, two])
    far = two.container("far")
    two.attach(far)
    assert "tulle" in one.podman("network", "ls").stdout
    one.start_container("web", "--network", "tulle", "--network-alias", "www", "-p", "8080:80")
    wait_until(lambda: two.knows("web") == two.knows("www") != set(), what="the names are known")
    assert far.pings("web")
    assert "1 packets received" in one.in_container("web", "ping", "-c", "1", far.name)
    assert "search tulle.internal" in one.in_container("web", "cat", "/etc/resolv.conf")
    assert "1 packets received" in one.in_container("web", "ping", "-c", "1", two.address)
    one.podman("exec", "-d", "web", "sh", "-c", SERVER)
    wait_until(lambda: port_answers(two, one.address, 8080), what="the port answers")

    one.podman("network", "reload", "web")  # as after a reload of the firewall
    wait_until(lambda: far.pings("web", wait=1), what="the container is still reachable")
    one.podman("restart", "--time", "0", "web")
    wait_until(lambda: far.pings("web", wait=1), what="the container is reachable again")
    chosen = str(min(two.knows("web")) + 77)
    one.start_container("fixed", "--network", "tulle", "--ip", chosen)
    wait_until(lambda: {str(each) for each in two.knows("fixed")} == {chosen}, what="it has the address")
    one.podman("rename", "fixed", "chosen")
    wait_until(lambda: two.knows("chosen") and not two.knows("fixed"), what="the new name is known")
    assert "(chosen)" in one.tulle("ps")

    two.tulle("network", "create", "shop")
    wait_until(lambda: "shop" in one.podman("network", "ls").stdout, what="the network is there")
    one.start_container("db", "--network", "shop")
    assert "bad address" in one.podman("exec", "db", "ping", "-c", "1", "web", check=False).stderr
    one.podman("network", "connect", "shop", "web")
    assert "1 packets received" in one.in_container("web", "ping", "-c", "1", "db")

    one.kill()
    one.podman("rm", "--force", "--time", "0", "web", "chosen")
    refused = one.podman("run", "--pull=never", "--network", "tulle", "busybox:lab", "true", check=False)
    assert "tulle is not running on this host" in refused.stderr
    one.relaunch()
    wait_until(lambda: not two.knows("web"), what="the name is gone")
    wait_until(lambda: len(one.json("ps")) == 1, what="only the container that runs is listed")


COMPOSE = """
services:
  web:
    image: localhost/busybox:lab
    command: sh -c "while true; do echo answer | nc -l -p 80; done"
    ports: ["8080:80"]
    networks: [default, tulle]
  db:
    image: localhost/busybox:lab
    command: sleep 100000
    networks: {default: {aliases: [store]}}
networks:
  default: {driver: tulle}
  tulle: {external: true}
"""
UNIT = """
[Container]
Image=localhost/busybox:lab
ContainerName=cache
Network=tulle
Exec=sleep 100000
"""


def test_compose_and_quadlet(lab: Lab, tmp_path: Path) -> None:
    one, two = lab.host(kind=NewPodmanHost), lab.host()
    one.launch()
    two.launch(one)
    lab.wait_connected([one, two])
    project = tmp_path / "shop"
    project.mkdir()
    project.joinpath("compose.yaml").write_text(COMPOSE)
    one.compose(project, "up", "--detach")
    assert "Name:\tstore" in one.in_container("shop_web_1", "nslookup", "store")
    asks = ("shop_db_1", "nc", "web", "80")
    wait_until(lambda: "answer" in one.in_container(*asks, check=False), what="the other service answers")
    wait_until(lambda: two.knows("web"), what="the name is known on the shared network")
    wait_until(lambda: port_answers(two, one.address, 8080), what="the port answers")
    one.compose(project, "down", "--timeout", "0")
    wait_until(lambda: "shop_default" not in two.tulle("network", "ls"), 120, "the network is removed")

    start = one.quadlet("cache", UNIT)
    one.run(*(word for word in start if word != "--cgroups=split"), env=one.environment())
    wait_until(lambda: two.knows("cache"), what="the container of the unit is known")


def test_podman_with_netavark(lab: Lab) -> None:
    """The same with a plugin of its own, and containers whose end nobody reports."""
    one, two = lab.host(kind=NewPodmanHost), lab.host()
    one.launch()
    two.launch(one)
    lab.wait_connected([one, two])
    assert "Plugins: Podman" in one.tulle("status")
    far = two.container("far")
    two.attach(far)
    one.start_container("web", "--network", "tulle", "--network-alias", "www", "-p", "8080:80")
    wait_until(lambda: two.knows("web") == two.knows("www") != set(), what="the names are known")
    assert far.pings("web")
    assert "1 packets received" in one.in_container("web", "ping", "-c", "1", far.name)
    assert "search tulle.internal" in one.in_container("web", "cat", "/etc/resolv.conf")
    assert "1 packets received" in one.in_container("web", "ping", "-c", "1", two.address)
    inspected = one.inspect("web")
    assert inspected["NetworkSettings"]["Networks"]["tulle"]["Gateway"] == "169.254.53.53"
    row = one.tulle("ps").strip()
    assert row.startswith(inspected["Id"][:12])
    assert row.endswith("(web)")
    assert "Attached: 1 (web)" in one.tulle("status")
    assert inspected["Id"][:12] in one.tulle("status", "dns")
    for known in ("web", inspected["Id"][:4], inspected["Id"]):
        assert one.tulle("ps", known).strip() == row
    one.tulle("dns", "add", "web", "-h", "site")
    wait_until(lambda: two.knows("site") == two.knows("web"), what="the container has another name")
    assert "podman network connect tulle other" in one.refuses("container", "attach", "other").stderr
    one.podman("exec", "-d", "web", "sh", "-c", SERVER)
    for host, address in ((two, one.address), (one, one.address), (one, "127.0.0.1")):
        wait_until(lambda host=host, address=address: port_answers(host, address, 8080), what=address)

    one.podman("restart", "--time", "0", "web")
    wait_until(lambda: far.pings("web", wait=1), what="the container is reachable again")
    chosen = str(min(two.knows("web")) + 77)
    one.start_container("fixed", "--network", "tulle", "--ip", chosen)
    wait_until(lambda: {str(each) for each in two.knows("fixed")} == {chosen}, what="it has the address")
    taken = one.podman(
        "run", "--pull=never", "--network", "tulle", "--ip", chosen, "busybox:lab", check=False
    )
    assert chosen in taken.stderr

    create = ("network", "create", "-d", "tulle")
    assert "podman run --dns" in one.podman(*create, "--dns", "192.0.2.1", "shop", check=False).stderr
    one.podman(*create, "shop")
    one.podman("network", "rm", "shop")
    one.podman(*create, "--disable-dns", "--label", "team=a", "--opt", "mtu=1300", "shop")
    wait_until(lambda: "shop" in two.tulle("network", "ls"), what="the network is known on the other host")
    assert json.loads(two.tulle("network", "inspect", "shop"))["labels"]["team"] == "a"
    one.start_container("db", "--network", "shop")
    assert "mtu 1300" in one.in_container("db", "ip", "link", "show", "eth0")
    assert "podman network connect shop web" in one.refuses("trace", "web", "db").stdout
    one.podman("network", "connect", "shop", "web")
    assert "1 packets received" in one.in_container("web", "ping", "-c", "1", "db")
    one.start_container("site", "--network", "shop", "-p", "8081:80")
    one.podman("exec", "-d", "site", "sh", "-c", SERVER)
    for host, address in ((two, one.address), (one, one.address), (one, "127.0.0.1")):
        wait_until(lambda host=host, address=address: port_answers(host, address, 8081), what=address)
    wait_until(lambda: "answer" in one.in_container("db", "nc", str(one.address), "8081", check=False))
    for name in ("web", "site"):
        before = one.inspect(name)["NetworkSettings"]["Networks"]
        one.podman("network", "reload", name)  # as after a reload of the firewall
        assert one.inspect(name)["NetworkSettings"]["Networks"] == before
    wait_until(lambda: port_answers(two, one.address, 8081), what="the port answers again")
    one.podman("rm", "--force", "--time", "0", "site")
    one.podman("network", "disconnect", "shop", "web")
    wait_until(
        lambda: "bad address" in one.podman("exec", "web", "ping", "-c", "1", "db", check=False).stderr
    )

    one.podman("network", "create", "own")
    two.tulle("network", "create", "own")
    wait_until(lambda: "called own.tulle" in one.tulle("status"), what="the network has another name here")
    one.start_container("inner", "--network", "own.tulle")
    assert json.loads(one.tulle("network", "inspect", "own"))["containers"]
    one.podman("rm", "--force", "--time", "0", "inner")

    one.podman("pod", "create", "--name", "group", "--network", "tulle")
    one.start_container("member", "--pod", "group")
    wait_until(lambda: far.pings("group", wait=1), what="the pod has a name")

    one.start_container("again", "--network", "tulle", "--restart", "always", "-p", "8082:80")
    killed = one.inspect("again")["State"]["Pid"]
    os.kill(killed, signal.SIGKILL)
    wait_until(lambda: one.inspect("again")["State"]["Pid"] not in (0, killed), what="Podman starts it again")
    wait_until(lambda: far.pings("again", wait=1), what="it is connected again")
    for name in ("other", "again"):
        one.podman("rename", *({"other", "again"} - {name}), name)
        wait_until(lambda name=name: two.knows(name), what="the new name is known")
    one.podman("rm", "--force", "--time", "0", "again")

    state = one.inspect("fixed")["State"]
    for pid in (state["ConmonPid"], state["Pid"]):
        os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not two.knows("fixed"), 90, "the end of the killed container is noticed")
    one.podman("rm", "--force", "--time", "0", "fixed")
    one.start_container("fixed", "--network", "tulle", "--ip", chosen)
    wait_until(lambda: {str(each) for each in two.knows("fixed")} == {chosen}, what="it is back")

    one.kill()
    one.podman("pod", "rm", "--force", "--time", "0", "group")
    one.podman("rm", "--force", "--time", "0", "web", "fixed")
    refused = one.podman("run", "--pull=never", "--network", "tulle", "busybox:lab", "true", check=False)
    assert "tulle is not running on this host" in refused.stderr
    one.relaunch()
    wait_until(lambda: not two.knows("web"), what="the name is gone")
    wait_until(lambda: [each["Name"] for each in one.json("ps")] == ["db"], what="the others are forgotten")
    wait_until(lambda: "tulle-ports" not in one.run("nft", "list", "tables").stdout)
    one.start_container("last", "--network", "tulle", "-p", "8080:80")
    assert "tulle-ports" in one.run("nft", "list", "tables").stdout
    one.tulle("cluster", "leave", "--force")
    wait_until(lambda: "tulle" not in one.run("nft", "list", "tables").stdout, what="nothing is left")


@pytest.mark.parametrize("kind", [PodmanHost, NewPodmanHost])
def test_a_prune_on_another_host_keeps_the_network_of_a_stopped_container(
    lab: Lab, kind: type[PodmanHost]
) -> None:
    one, two = lab.host(kind=kind), lab.host(kind=NewPodmanHost)
    one.launch()
    two.launch(one)
    lab.wait_connected([one, two])

    def networks(host: PodmanHost) -> set[str]:
        return set(host.podman("network", "ls", "--quiet").stdout.split()) - {"podman", "tulle"}

    def is_pruned(name: str) -> bool:
        two.podman("network", "prune", "--force")
        return name not in networks(one)

    for name in ("shop", "unused"):
        one.tulle("network", "create", name)
    wait_until(lambda: networks(one) == networks(two) == {"shop", "unused"}, what="the networks")
    one.start_container("db", "--network", "shop")
    one.podman("stop", "--time", "0", "db")
    two.podman("create", "--pull=never", "--network", "tulle", "busybox:lab", "true")
    wait_until(lambda: is_pruned("unused"), what="the unused network is removed", interval=1)
    wait_until(lambda: networks(one) == networks(two) == {"shop"}, what="the needed network returns")
    one.podman("start", "db")
    assert "1 packets received" in one.in_container("db", "ping", "-c", "1", "db.dns.podman")
    one.podman("rm", "--force", "--time", "0", "db")
    wait_until(lambda: is_pruned("shop"), what="the network is removed without its container", interval=1)


def test_the_socket_of_podman_docker_is_not_docker(lab: Lab) -> None:
    host = lab.host(kind=NewPodmanHost)
    host.start(
        "podman", "system", "service", "--time=0", f"unix://{host.docker_socket}", env=host.environment()
    )
    wait_until(host.docker_socket.exists, what="Podman listens")
    host.launch()
    wait_until(lambda: "is Podman's socket" in host.tulle("report"), what="Podman is recognized")
    assert "Docker" not in host.tulle("status").partition("Attention:")[2].partition("Version:")[0]


def test_a_containers_own_name_takes_precedence_over_anothers_dns_name(lab: Lab) -> None:
    host = lab.host(kind=NewPodmanHost)
    host.launch()
    host.tulle("network", "create", "shop")
    host.start_container("other", "--network", "tulle", "--network-alias", "db")
    host.start_container("db", "--network", "tulle")
    address = host.tulle("container", "attach", "--network", "shop", "db").strip()
    assert address in host.in_container("db", "ip", "address")


def test_rules_and_ports_stay_when_a_user_attaches_it_too(lab: Lab) -> None:
    """And when its interface is removed while no daemon runs."""
    one, two = lab.host(kind=NewPodmanHost), lab.host()
    one.launch()
    two.launch(one)
    lab.wait_connected([one, two])
    two.tulle("network", "create", "shop")
    wait_until(lambda: "shop" in one.tulle("network", "ls"))
    friend, stranger = two.container("friend"), two.container("stranger")
    for box, name in ((friend, "friend"), (stranger, "stranger")):
        for network in ((), ("--network", "shop")):
            two.attach(box, "--hostname", name, *network)
    one.start_container(
        "db", "--network", "tulle", "--label", "tulle.allow=friend, outside:80", "-p", "8080:80"
    )
    one.podman("exec", "-d", "db", "sh", "-c", SERVER)
    addresses = [*one.knows("db"), one.tulle("container", "attach", "--network", "shop", "db").strip()]

    def accepts_only(allowed: Container, refused: Container) -> None:
        for address in addresses:
            wait_until(lambda address=address: allowed.pings(address, wait=1), what=f"{address} answers")
            assert not refused.pings(address, wait=0.3)
        wait_until(lambda: port_answers(one, one.address, 8080), what="its port is published")

    accepts_only(friend, stranger)
    one.kill()
    ports = json.loads(one.run("ip", "-json", "link").stdout)
    for port in (each["ifname"] for each in ports if one.inspect("db")["Id"] in each.get("ifalias", "")):
        one.ip(f"link delete {port}")
    one.relaunch()
    accepts_only(friend, stranger)
    one.tulle("container", "attach", "--allow", "stranger, outside:80", "db")
    accepts_only(stranger, friend)


@pytest.mark.parametrize("lab", ["46"], indirect=True)
@pytest.mark.mode(Mode.ALWAYS_IPV6)
def test_published_ports_over_both_ip_versions(lab: Lab) -> None:
    """At all addresses of the host or at one, even after another process has removed what they need."""
    one, two = lab.host(kind=NewPodmanHost), lab.host()
    one.launch()
    all_ports = ("-p", "8080:80", "-p", "[::1]:8081:80", "-p", "127.0.0.1:8082:80")
    start = ("run", "-d", "--pull=never", "--name", "web", "--network", "tulle", *all_ports)
    filters = "net.bridge.bridge-nf-call-ip6tables"
    if one.run("sysctl", "-qw", f"{filters}=1", check=False).returncode == 0:
        refused = one.podman(*start, "busybox:lab", check=False)
        assert "use 127.0.0.1" in refused.stderr
        one.podman("rm", "web")
        one.run("sysctl", "-qw", f"{filters}=0")
    one.podman(*start, "busybox:lab", "sh", "-c", SERVER)
    ipv4, ipv6 = one.addresses
    reachable = [(client, address, 8080) for client in (one, two) for address in (ipv4, ipv6)]
    reachable += [(one, "::1", 8081), (one, "127.0.0.1", 8082)]
    for damage in ("ip link delete tulle", "nft flush ruleset", ""):
        for client, address, port in reachable:
            wait_until(lambda asked=(client, address, port): port_answers(*asked), what=f"{address} {port}")
        if damage:
            one.run(*damage.split())
    on_link = one.run("ip", "-oneline", "address", "show", "dev", "eth0", "scope", "link").stdout.split()[3]
    for client, address, port in (
        (one, "::1", 8080),
        (one, f"{on_link.partition('/')[0]}%eth0", 8080),
        (two, ipv4, 8082),
        (two, ipv6, 8081),
    ):
        asked = client.run("bash", "-c", f"exec 3<>/dev/tcp/{address}/{port}", check=False)
        assert "refused" in asked.stderr, (address, port)
    one.kill()
    one.run("nft", "flush", "ruleset")
    one.relaunch()
    wait_until(lambda: port_answers(two, ipv6, 8080), what="the next daemon publishes the ports again")


def test_a_port_answers_while_its_container_routes_through_a_vpn_container(lab: Lab) -> None:
    one, client = lab.host(kind=NewPodmanHost), lab.host()
    one.launch()
    one.start_container(
        "vpn", "--network", "tulle", "--sysctl", "net.ipv4.ip_forward=0"
    )  # a closed kill switch
    one.start_container("app", "--network", "tulle", "--cap-add", "NET_ADMIN", "-p", "8080:80")
    one.podman("exec", "-d", "app", "sh", "-c", SERVER)
    (vpn,) = wait_until(lambda: one.knows("vpn"))
    one.in_container("app", "ip", "route", "replace", "default", "via", str(vpn))
    wait_until(lambda: port_answers(client, one.address, 8080), what="replies bypass the VPN")


def test_a_setting_from_podman_network_update_is_reported(lab: Lab) -> None:
    """Podman changes the network's file without calling the plugin."""
    one = lab.host(kind=NewPodmanHost)
    one.launch()
    wait_until(lambda: not one.podman("network", "exists", "tulle", check=False).returncode)
    one.podman("network", "update", "--dns-add", "192.0.2.53", "tulle")
    wait_until(lambda: "--dns of the Podman network tulle is ignored" in one.view("status"))
    one.podman("network", "update", "--dns-drop", "192.0.2.53", "tulle")
    wait_until(lambda: "is ignored" not in one.view("status"))


@pytest.mark.gate
def test_rules_apply_to_a_port_through_a_podman_bridge(lab: Lab) -> None:
    host, friend, other = lab.host(kind=NewPodmanHost), lab.host(), lab.host()
    host.launch()
    host.podman("network", "create", "--disable-dns", "own")
    servers = " & ".join(f"nc -ll -p {port} -e echo answer" for port in (80, 81, 82))
    rules = "--label", f"tulle.allow={friend.address}:80, outside:81"
    ports = "-p", "8080:80", "-p", "8081:81", "-p", "127.0.0.1:8082:82"
    networks = "--network", "tulle", "--network", "own"
    host.podman(
        "run", "-d", "--pull=never", "--name=db", *networks, *rules, *ports, IMAGE, "sh", "-c", servers
    )
    assert not port_answers(other, host.address, 8080)
    for client, address, port in ((friend, host.address, 8080), (other, host.address, 8081)):
        wait_until(lambda asked=(client, address, port): port_answers(*asked), what=f"{address} {port}")
    # The same at the bridge's address, whichever network the host's ports forward to.
    on_bridge = host.inspect("db")["NetworkSettings"]["Networks"]["own"]["IPAddress"]
    assert [port_answers(host, on_bridge, port) for port in (80, 81, 82)] == [False, True, True]
    assert not port_answers(other, host.address, 8080)


@pytest.mark.gate
def test_docker_compose_starts_nothing_if_podman_drops_the_default_deny(lab: Lab, tmp_path: Path) -> None:
    host = lab.host(kind=NewPodmanHost)
    host.launch()
    socket, file = host.directory / "podman.sock", tmp_path / "compose.yaml"
    host.start("podman", "system", "service", "--time=0", f"unix://{socket}", env=host.environment())
    wait_until(socket.exists, what="Podman's API listens")
    program = run([REPOSITORY / "scripts/docker-compose"], timeout=600).stdout.strip()

    def compose(*words: str, piped: bool = False) -> str:
        environment = host.environment() | {"DOCKER_HOST": f"unix://{socket}"}
        command = f"{program} -p shop -f {f'- <{file}' if piped else file} {' '.join(words)}"
        done = host.run("sh", "-c", command, env=environment, timeout=120, check=False)
        return done.stderr if done.returncode else ""

    plain = (
        f"services: {{db: {{image: localhost/{IMAGE}, command: sleep 1000, stop_signal: KILL}}}}\n"
        "networks:\n  default:\n    driver: tulle\n"
    )
    file.write_text(plain)
    assert "cannot read the Compose files" in compose("up", "-d", piped=True)
    assert "cannot read the Compose files" in compose("up", "-d", piped=True), "a retry is refused too"
    assert compose("down") == ""
    file.write_text(plain + "    labels: {tulle.closed: 'false'}\n")
    assert compose("up", "-d", piped=True) == ""
    assert [row["Allow"] for row in host.report()["Containers"]] == [None]
    assert compose("down") == ""

    file.write_text(plain)
    assert compose("up", "-d") == ""
    file.unlink()
    host.podman("restart", "shop-db-1")  # an existing container does not need its files
    file.write_text(plain)
    assert compose("down") == ""

    file.write_text(plain + "    driver_opts: {tulle.closed: 'true'}\n")
    assert "Podman has dropped the option tulle.closed" in compose("up", "-d")
    assert compose("down") == ""
    file.write_text(file.read_text() + "    labels: {tulle.closed: 'true'}\n")
    assert compose("up", "-d") == ""
    assert [row["Allow"] for row in host.report()["Containers"]] == [[]]
