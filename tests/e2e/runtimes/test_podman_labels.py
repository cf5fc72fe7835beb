"""Containers of Podman publish ports on all hosts by their label."""

import sqlite3
from contextlib import closing
from ipaddress import IPv4Address

import pytest

from lab import Host, Lab, wait_until
from lab.engine_image import image_archive
from lab.podman import IMAGE, NewPodmanHost, PodmanHost, missing

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing())

LABEL = "tulle.publish"
SERVER = "while true; do echo answer | nc -l -p 80; done"
UNIT = f"""
[Container]
Image=localhost/{IMAGE}
ContainerName=cache
Network=tulle
Label={LABEL}=8300:80
Exec=nc -ll -p 80 -e echo answer
"""


def answers(host: Host, port: int, address: IPv4Address | None = None) -> bool:
    """Whether ``SERVER`` answers a host at a port of this address; by default, the host's own."""
    ask = ("timeout", "5", "bash", "-c", f"exec 3<>/dev/tcp/{address or host.address}/{port}; cat <&3")
    return "answer" in host.run(*ask, check=False).stdout


def names(host: Host) -> dict[str, str]:
    """The name behind each published port."""
    return {one["port"]: one["name"] for one in host.json("port", "ls")["ports"]}


@pytest.mark.parametrize("kind", [PodmanHost, NewPodmanHost])
def test_a_label_opens_a_port_on_all_hosts(lab: Lab, kind: type[PodmanHost]) -> None:
    one, two = lab.host(kind=kind), lab.host()
    one.launch()
    two.launch(one)
    lab.wait_connected([one, two])
    one.podman("create", "--pull=never", "--name", "base", "--network", "none", IMAGE, "true")
    one.podman("commit", "--change", f"LABEL {LABEL}=8200:80", "base", "greedy")
    start = ("run", "-d", "--pull=never", "--network", "tulle")
    one.podman(*start, "--name", "greedy", "greedy", "sleep", "100000")
    wait_until(lambda: "it is inherited from the image" in one.log.read_text())

    labels = "--label", f"{LABEL}=443:80", "--label", "traefik.http.routers.shop.rule=Path(`/`)"
    one.podman(*start, "--name", "web", *labels, "greedy", "sh", "-c", SERVER)
    wait_until(lambda: answers(two, 443), what="the port of the other host answers")
    assert names(two) == {"443/tcp": "web"}
    wait_until(lambda: f"http://{min(two.knows('web'))}:80" in two.http("GET", "/proxy/traefik")[1])

    two.tulle("network", "create", "shop")
    wait_until(lambda: "shop" in one.podman("network", "ls").stdout, what="the network is there")
    (shared,) = two.knows("web")
    one.podman("network", "connect", "shop", "web")
    wait_until(lambda: "web.shop" in two.view("dns"), what="its new network is known")
    assert names(one) == {"443/tcp": "web"}
    assert one.in_container("web", "cat", "/proc/sys/net/ipv4/conf/all/arp_ignore").strip() == "1"
    wait_until(lambda: answers(two, 80, shared), what="another host reaches it on the shared network")
    one.podman("network", "disconnect", "tulle", "web")
    wait_until(lambda: names(two) == {"443/tcp": "web.shop"}, what="the port follows to the other network")
    wait_until(lambda: answers(two, 443), what="it answers there")
    one.podman("rm", "--force", "--time", "0", "web")
    wait_until(lambda: not names(two), what="the port is closed")

    if isinstance(one, NewPodmanHost):
        unit = one.quadlet("cache", UNIT)
        one.run(*(word for word in unit if word != "--cgroups=split"), env=one.environment())
        wait_until(lambda: answers(two, 8300), what="the container of the unit answers")
        one.podman("pod", "create", "--name", "group", "--network", "tulle", "--label", f"{LABEL}=8400:80")
        one.podman("run", "-d", "--pull=never", "--pod", "group", "--name", "app", IMAGE, "sh", "-c", SERVER)
        wait_until(lambda: answers(two, 8400), what="the pod answers")
        one.podman("kill", "app")
        wait_until(
            lambda: (
                not any(
                    row["containers"] for row in two.json("port", "ls")["ports"] if row["name"] == "group"
                )
            ),
            what="a pod without its application is no backend",
        )


POD = f"""
apiVersion: v1
kind: Pod
metadata:
  name: played
  labels: {{tulle.allow: "outside", {LABEL}: "8002"}}
spec:
  containers:
    - {{name: db, image: "localhost/{IMAGE}", imagePullPolicy: Never, command: [sleep, "100000"]}}
"""


@pytest.mark.gate
@pytest.mark.parametrize("kind", [PodmanHost, NewPodmanHost])
def test_labels_health_and_stop_are_read_from_the_files_of_podman(lab: Lab, kind: type[PodmanHost]) -> None:
    host = lab.host(kind=kind)
    host.launch()

    def backends() -> dict[str, int]:
        return {row["name"]: len(row["containers"]) for row in host.json("port", "ls")["ports"]}

    def allowed() -> dict[str, list[str] | None]:
        return {row["Name"]: row.get("Allow") for row in host.report()["Containers"]}

    check = "--health-cmd", "test ! -e /ill", "--health-retries", "1", "--health-interval", "disable"
    host.start_container("web", "--network", "tulle", "--label", f"{LABEL}=8001", *check)
    wait_until(lambda: backends() == {"web": 1})
    for change, expected in (("touch", 0), ("rm", 1)):
        host.in_container("web", change, "/ill")
        host.podman("healthcheck", "run", "web", check=False)
        wait_until(lambda expected=expected: backends().get("web", 0) == expected, what=change)
    for command, expected in (("pause", 0), ("unpause", 1)):
        host.podman(command, "web")
        wait_until(lambda expected=expected: backends().get("web", 0) == expected, what=command)
    host.start("podman", "stop", "--time", "600", "web", env=host.environment())  # `sleep` ignores SIGTERM
    wait_until(lambda: not backends().get("web"), what="the stopping container is no backend")
    assert host.knows("web")

    host.start_container("vpn", "--network", "tulle")
    host.start_container("guest", "--network", "container:vpn")
    wait_until(lambda: host.knows("_oneoff.guest.tulle.internal") == host.knows("vpn") != set())
    host.podman("rm", "--force", "--time", "0", "guest")
    wait_until(lambda: not host.knows("_oneoff.guest.tulle.internal"), what="policy forgets the guest")
    host.podman("rm", "--force", "--time", "0", "vpn")

    host.start_container("lonely", "--network", "none", "--label", "tulle.allow=web")
    wait_until(lambda: "tulle.allow of lonely has no effect" in host.view("status"))
    host.run("kill", "-KILL", str(host.inspect("web")["State"]["Pid"]))
    if not isinstance(host, NewPodmanHost):
        return

    host.directory.joinpath("pod.yml").write_text(POD)
    host.podman("kube", "play", "--network", "tulle", host.directory / "pod.yml")
    wait_until(lambda: backends().get("played") == 1)
    assert allowed()["played"] == ["outside"]
    assert "played" not in " ".join(host.report()["Warnings"])

    elsewhere = "--root", "/var/lib/containers/other", "--runroot", "/run/containers/other"
    host.podman(*elsewhere, "import", image_archive(), IMAGE)
    try:
        options = "--name", "apart", "--network", "tulle", "--label", "tulle.allow=backup"
        host.podman(*elsewhere, "run", "-d", "--pull=never", *options, IMAGE, "sleep", "100000")
        assert allowed()["apart"] == ["backup"]
        host.stop()
        with closing(sqlite3.connect(host.state / "tulle.db")) as state, state:  # as before an upgrade
            state.execute("DELETE FROM records WHERE kind = 'container'")
        host.relaunch()
        assert (allowed()["apart"], allowed()["played"]) == (["backup"], ["outside"])
    finally:
        host.podman(*elsewhere, "rm", "--all", "--force", "--time", "0", check=False)
