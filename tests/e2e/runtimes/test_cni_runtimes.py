"""The CNI plugin, called as runtimes call it."""

import socket

import pytest

from e2e.cni_runtime import Runtime
from lab import Container, Lab, Mode, wait_until
from lab.machine import AS_NOBODY
from lab.plugin_host import CNI_PROGRAM, PluginHost
from lab.podman import ContainerdHost
from lab.reach import ANSWERED, Echo, attempt, is_allowed
from testlib.problem_codes import provoked
from tulle.networks.ipv6 import interface_with_prefix
from tulle.problems import Code


@pytest.fixture
def one(lab: Lab) -> PluginHost:
    """A host with a directory for CNI networks."""
    made = lab.host(kind=PluginHost)
    made.launch()
    return made


@pytest.fixture
def hosts(lab: Lab) -> list[PluginHost]:
    """Two such hosts, connected."""
    made = [lab.host(kind=PluginHost) for _ in range(2)]
    made[0].launch()
    made[1].launch(made[0])
    lab.wait_connected(made)
    return made


def test_a_runtime_passes_rules(one: PluginHost) -> None:
    db, web = one.container("db"), one.container("web")
    one.attach(web, "--hostname", "web")
    runtime = Runtime(one)
    runtime.description["plugins"][0]["allow"] = "nobody"
    with Echo(db, 80, 81):
        runtime.call("ADD", db, "db", ARGS="TULLE_ALLOW=web:80, backup")
        assert is_allowed(web, db.addresses()[0].ip, 80)
        assert attempt(web, db.addresses()[0].ip, 81) != ANSWERED
        one.tulle("policy", "add", "db", "web")
        runtime.call("DEL", db, "db")
        runtime.call("ADD", db, "db")
        assert attempt(web, db.addresses()[0].ip, 80) != ANSWERED, (
            "it is another container, with the same name"
        )


@pytest.mark.mode(Mode.ALWAYS_IPV6)
def test_pods_of_kubernetes_runtimes(hosts: list[PluginHost]) -> None:
    """As CRI-O and containerd call it: with the name of the pod, CHECK, and DEL more than once."""
    one, two = hosts
    pod, far = one.container("pod"), two.container("far")
    two.attach(far)
    arguments = "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web-0;K8S_POD_INFRA_CONTAINER_ID=abc"
    runtime = Runtime(one)
    result = runtime.call("ADD", pod, "abc", ARGS=arguments)
    (address,) = pod.addresses()
    ipv6 = interface_with_prefix(address)
    found = [(each["address"], each["interface"]) for each in result["ips"]]
    assert found == [(str(address), 0), (str(ipv6), 0)]
    assert far.pings(ipv6.ip)
    inner, port = result["interfaces"]
    assert f"{port['name']}@" in one.run("ip", "link", "show", "master", "tulle").stdout
    assert (inner["name"], inner["sandbox"]) == ("eth0", f"/run/netns/{pod.name}")
    assert inner["mac"] in pod.run("ip", "link", "show", "eth0").stdout
    for number, ip in enumerate(result["ips"]):
        routes = pod.run("ip", f"-{'46'[number]}", "route", "show", "default").stdout
        assert f"via {ip['gateway']} " in routes
        assert result["routes"][number]["gw"] == ip["gateway"]
    wait_until(lambda: two.knows("web-0") == {address.ip}, what="the other host knows the name of the pod")
    assert far.pings("web-0")
    assert pod.pings(far.name)
    assert pod.pings(two.address), "the way out goes through the host"
    runtime.call("CHECK", pod, "abc", previous=result)
    plugin = {**runtime.description["plugins"][0], "cniVersion": "1.0.0", "name": "tulle"}
    place = {"NETNS": f"/run/netns/{pod.name}", "CONTAINERID": "abc", "IFNAME": "eth0"}
    pod.ip(f"address delete {address} dev eth0")
    assert "lacks its address" in one.cni_error("CHECK", {**plugin, "prevResult": result}, **place)["msg"]
    other = one.container("other")
    runtime.call("ADD", other, "def", ARGS="K8S_POD_NAME=web-1")
    for _ in range(2):
        runtime.call("DEL", pod, "abc", previous=result)
        assert one.cni("DEL", plugin, CONTAINERID="def", IFNAME="eth0") is None, "without a namespace"
    assert one.json("ps") == []
    wait_until(lambda: not two.knows("web-0"), what="the name is gone")


def test_groups_of_nomad(hosts: list[PluginHost]) -> None:
    """Nomad names the group, and a client that ends never calls DEL."""
    one, two = hosts
    group = one.container("group")
    arguments = "IgnoreUnknown=true;NOMAD_JOB_ID=shop;NOMAD_GROUP_NAME=cache;NOMAD_ALLOC_ID=1-2"
    Runtime(one).call("ADD", group, "1f2e", ARGS=arguments)
    wait_until(lambda: len(two.knows("cache")) == 1, what="the name of the group is known")
    group.delete()
    wait_until(lambda: one.json("ps") == [], what="the end of the group is noticed")
    wait_until(lambda: not two.knows("cache"), what="the name is gone")


def test_a_group_name_belongs_to_its_job(hosts: list[PluginHost]) -> None:
    """Nomad passes a bare namespace for tasks of the driver exec. tests/systems/nomad runs the real Nomad."""
    one, two = hosts

    def allocate(host: PluginHost, namespace: str, job: str, group: str) -> Container:
        box = host.container(f"{namespace}-{job}-{group}")
        box.ip("link set lo down")
        arguments = f"NOMAD_NAMESPACE={namespace};NOMAD_JOB_ID={job};NOMAD_GROUP_NAME={group}"
        Runtime(host).call("ADD", box, box.name, ARGS=arguments)
        return box

    def resolved(client: Container, name: str) -> set[str]:
        lines = client.run("getent", "ahostsv4", name, check=False).stdout.splitlines()
        return {line.split()[0] for line in lines}

    jobs = ("default", "shop"), ("default", "blog"), ("test", "shop")
    servers = [allocate(two, *job, "web") for job in jobs]
    clients = [allocate(one, *job, "proxy") for job in jobs]
    addresses = [str(server.addresses()[0].ip) for server in servers]
    assert clients[0].pings("127.0.0.1")
    wait_until(lambda: len(one.knows("web")) == len(jobs), what="all groups are known")
    wait_until(lambda: [resolved(client, "web") for client in clients] == [{ip} for ip in addresses])
    assert resolved(clients[0], "test-shop-web") == {addresses[2]}
    one.stop()
    one.launch()
    wait_until(lambda: resolved(clients[0], "web") == {addresses[0]}, what="a new daemon knows the job")
    wait_until(lambda: len(one.knows("web")) == len(jobs), what="all groups are known again")
    Runtime(two).call("DEL", servers[0], servers[0].name)
    wait_until(lambda: len(one.knows("web")) == len(jobs) - 1, what="the group has stopped")
    assert resolved(clients[0], "web") == set(), "other jobs do not stand in for it"
    stranger = allocate(one, "default", "backup", "cron")
    assert resolved(stranger, "web") == set(addresses[1:])
    wait_until(lambda: "the projects blog" in one.tulle("status"), what="the mixed name is reported")


def test_chosen_addresses_aliases_and_isolated_networks(hosts: list[PluginHost]) -> None:
    """As Podman 4 and nerdctl pass them."""
    one, two = hosts
    box = one.container("box")
    subnet = one.tulle("status").partition("DefaultSubnet: ")[2].split()[0]
    wanted = subnet.replace(".0.0/", ".7.7/").partition("/")[0]
    runtime = {"aliases": {"tulle": ["www", "abcdef012345"]}, "mac": "02:11:22:33:44:55", "ips": [wanted]}
    ident = "abcdef012345" + "6" * 52
    result = Runtime(one).call("ADD", box, ident, runtime, ARGS="K8S_POD_NAME=box")
    assert result["interfaces"][0]["mac"] == "02:11:22:33:44:55"
    assert [str(each.ip) for each in box.addresses()] == [wanted]
    assert {str(each) for each in one.knows("www")} == {wanted}
    assert one.knows("abcdef012345"), "Podman passes the short ID as an alias"
    other = two.container("other")
    plugin = {**Runtime(two).description["plugins"][0], "cniVersion": "1.0.0", "name": "tulle"}
    place = {"NETNS": f"/run/netns/{other.name}", "CONTAINERID": "other", "IFNAME": "eth0"}
    taken = two.cni_error("ADD", {**plugin, "runtimeConfig": {"ips": [wanted]}}, **place)
    assert wanted in taken["msg"]
    assert other.addresses() == []

    one.tulle("network", "create", "shop")
    wait_until(lambda: "shop" in two.tulle("network", "ls"), what="the network is known")
    near = one.container("near")
    Runtime(one, "shop").call("ADD", near, "near", ARGS="K8S_POD_NAME=near")
    wait_until(lambda: two.private("/etc/cni").joinpath("net.d/99-tulle_shop.conflist").exists())
    Runtime(two, "shop").call("ADD", other, "other", ARGS="K8S_POD_NAME=other")
    assert near.pings(other.addresses()[0].ip)
    assert near.pings("other")
    assert not near.pings(wanted, wait=1)


@pytest.mark.parametrize("lab", ["46"], indirect=True)
@pytest.mark.mode(Mode.ALWAYS_IPV6)
def test_published_ports(hosts: list[PluginHost]) -> None:
    """The plugin portmap of other authors publishes them, and the host forwards to any network."""
    one, two = hosts
    one.tulle("network", "create", "shop")
    one.ip(*(f"route add default via {address}" for address in two.addresses))
    for number, network in enumerate(("", "shop")):
        box, port = one.container(f"box{number}"), 8080 + number
        mapping = {"hostPort": port, "containerPort": 80, "protocol": "tcp"}
        Runtime(one, network).call("ADD", box, "box", {"portMappings": [mapping]}, ARGS="K8S_POD_NAME=box")
        server = box.start("python3", "-m", "http.server", "80", "--bind", "::")
        wait_until(lambda box=box: ":80" in box.run("ss", "-ltn").stdout, what="the server listens")
        ipv4, ipv6 = one.addresses
        for url in (f"http://{ipv4}:{port}/", f"http://[{ipv6}]:{port}/"):
            fetch = f"import urllib.request as r; print(r.urlopen({url!r}, timeout=20).status)"
            for client in (two, one):
                assert client.run("python3", "-c", fetch).stdout == "200\n"
        server.kill()
        with box.socket(kind=socket.SOCK_STREAM) as own, two.socket(kind=socket.SOCK_STREAM) as end:
            server.wait()
            own.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            own.bind(("", 80))
            own.listen()
            end.connect((str(ipv4), port))
            accepted, sender = own.accept()
            accepted.close()
            assert sender[0] == str(two.address)


def test_containers_that_the_runtime_has_lost(one: PluginHost) -> None:
    """Each network cleans up its own containers, even if it is a user's copy under another name."""
    boxes = [one.container(name) for name in ("kept", "lost", "copied")]
    plugin = {**one.network()["plugins"][0], "cniVersion": "1.1.0", "name": "tulle"}
    copy = {**plugin, "name": "mine"}
    for box, network in zip(boxes, (plugin, plugin, copy), strict=True):
        one.cni("ADD", network, NETNS=f"/run/netns/{box.name}", CONTAINERID=box.name, IFNAME="eth0")
    gone = {"containerID": boxes[1].name, "ifname": "eth9"}
    kept = {"containerID": boxes[0].name, "ifname": "eth0"}
    one.cni("GC", {**plugin, "cni.dev/valid-attachments": [kept, gone]})
    assert [len(box.addresses()) for box in boxes] == [1, 0, 1]
    one.cni("GC", {**copy, "cni.dev/valid-attachments": []})
    assert [len(box.addresses()) for box in boxes] == [1, 0, 0]
    one.cni("GC", plugin)
    assert [len(box.addresses()) for box in boxes] == [1, 0, 0]
    one.cni("GC", {**plugin, "cni.dev/valid-attachments": None})  # an empty list, as Go writes it
    assert [len(box.addresses()) for box in boxes] == [0, 0, 0]


def test_a_connection_that_fails_leaves_the_first_one(one: PluginHost) -> None:
    """The runtime removes what it could not add: another interface, network or container."""
    box = one.container("box")
    plugin = {**one.network()["plugins"][0], "cniVersion": "1.0.0", "name": "tulle"}
    place = {"NETNS": f"/run/netns/{box.name}", "CONTAINERID": "box", "IFNAME": "eth0"}
    one.cni("ADD", plugin, **place)
    others = ({"IFNAME": "eth1"}, {"CONTAINERID": "other"}, {"name": "mine"})
    for other in others:
        configuration, words = {**plugin, **other}, {**place, **other}
        words.pop("name", None)
        assert "already" in one.cni_error("ADD", configuration, **words)["msg"]
        one.cni("DEL", configuration, **words)
        assert len(box.addresses()) == 1
    one.cni("DEL", plugin, **place)
    assert box.addresses() == []


def test_a_new_daemon_finds_containers_whatever_their_names_are(one: PluginHost) -> None:
    """Names of groups in Nomad may have spaces, and those of networks may be long."""
    group, pod = one.container("group"), one.container("pod")
    runtime = Runtime(one)
    runtime.call("ADD", group, "a" * 64, ARGS="NOMAD_GROUP_NAME=web app")
    assert "gets no name" in provoked(Code.SETTING_UNAPPLIED, one.report())
    runtime.call("DEL", group, "a" * 64)
    assert "gets no name" not in one.tulle("status")
    runtime.call("ADD", group, "a" * 64, ARGS="NOMAD_GROUP_NAME=web app")
    runtime.description["name"] = "n" * 150
    runtime.call("ADD", pod, "b" * 64)
    one.stop()
    one.launch()
    assert sorted(found["EngineID"] for found in one.json("ps")) == ["a" * 64, "b" * 64]
    runtime.call("DEL", pod, "b" * 64)
    assert pod.addresses() == []


def test_a_repeated_mac_address_of_another_container_is_not_reused(one: PluginHost) -> None:
    """Tools that replace a container repeat it, perhaps while the former one runs."""
    former, box = one.container("former"), one.container("box")
    result = Runtime(one).call("ADD", former, "former")
    setting = one.run("cat", "/proc/sys/net/ipv4/conf/tulle/route_localnet").stdout
    assert setting == "1\n", "otherwise it would be restored, and another process blamed"
    again = Runtime(one).call("ADD", box, "box", {"mac": result["interfaces"][0]["mac"]})
    assert again["interfaces"][0]["mac"] != result["interfaces"][0]["mac"]
    assert box.pings(former.addresses()[0].ip)


def test_errors_and_a_daemon_that_is_down(one: PluginHost) -> None:
    box, later = one.container("box"), one.container("later")
    plugin = {**one.network()["plugins"][0], "cniVersion": "1.1.0", "name": "tulle"}
    place = {"NETNS": f"/run/netns/{box.name}", "CONTAINERID": "box", "IFNAME": "eth0"}
    assert "1.1.0" in one.cni("VERSION", "")["supportedVersions"]
    assert one.cni("STATUS", plugin) is None
    assert one.cni_error("ADD", {**plugin, "cniVersion": "9.0.0"}, **place)["code"] == 1
    assert one.cni_error("ADD", "{", **place)["code"] == 6
    assert one.cni_error("ADD", plugin)["code"] == 4
    assert "'a/b' cannot be" in one.cni_error("ADD", plugin, **{**place, "IFNAME": "a/b"})["msg"]
    assert "no network nowhere" in one.cni_error("ADD", {**plugin, "network": "nowhere"}, **place)["msg"]
    one.cni("ADD", plugin, **place)
    assert "already" in one.cni_error("ADD", plugin, **place)["msg"]
    rootless = one.run(*AS_NOBODY, CNI_PROGRAM, "create", text="{}", check=False)
    assert (rootless.returncode, "run podman with sudo" in rootless.stdout) == (1, True)
    one.kill()
    for command, code in (("ADD", 11), ("STATUS", 50)):
        failed = one.cni_error(command, plugin, **{**place, "NETNS": f"/run/netns/{later.name}"})
        assert (failed["code"], "tulle up" in failed["msg"]) == (code, True)
    assert one.cni("DEL", plugin, **place) is None
    box.delete()  # what a runtime does next
    one.relaunch()
    wait_until(lambda: one.json("ps") == [], what="the next daemon finds that the container is gone")


def test_reset_removes_what_was_installed(one: PluginHost) -> None:
    assert "Plugins: CNI" in one.tulle("status")
    installed = [one.private("/etc/cni") / "net.d/99-tulle.conflist", one.private("/opt/cni") / "bin/tulle"]
    installed.append(one.private("/usr/lib/cni") / "tulle")
    assert all(path.exists() for path in installed)
    one.tulle("cluster", "leave", "--force")
    wait_until(lambda: not any(path.exists() for path in installed), what="the files are gone")


def test_containerd_runs_containers_through_the_plugin(lab: Lab) -> None:
    """It never reports the end of a container that runs in the background."""
    one = lab.host(kind=ContainerdHost)
    one.launch()
    one.start_containerd()
    one.ctr("run", "--detach", "--cni", "--rootfs", one.image, "web", "/bin/sleep", "1000")
    (address,) = one.knows("default-web")
    shown = one.ctr(
        "run", "--rm", "--cni", "--rootfs", one.image, "cli", "/bin/ping", "-c", "1", "default-web"
    )
    assert f"({address})" in shown.stdout
    assert "1 packets received" in shown.stdout
    one.ctr("task", "kill", "--signal", "9", "web")
    wait_until(lambda: one.json("ps") == [], what="the end of the container is noticed")
