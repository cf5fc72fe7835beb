"""Hosts that lack eBPF, each for a different reason, use the userspace data path."""

import sys

import pytest

from e2e.user_space_hosts import WITHOUT_BPF
from lab import Lab, wait_until

HIDDEN = 'mount --bind /dev/null "$(ldconfig -p | sed -n "s/.*libbpf.so.1 .*=> //p" | xargs readlink -f)"'
WITHOUT_LIBBPF = ["unshare", "--mount", "--propagation", "slave", "sh", "-c", f'{HIDDEN} && exec "$@"', "sh"]


@pytest.mark.gate
def test_a_first_start_without_libbpf_is_refused(lab: Lab) -> None:
    host = lab.host()
    host.daemon_wrapper = WITHOUT_LIBBPF
    with pytest.raises(RuntimeError, match="is missing: install the package libbpf1"):
        host.launch()
    assert not (host.state / "tulle.db").exists()


def test_containers_reach_each_other_through_user_space(lab: Lab) -> None:
    """The one without permission relays between the one without the library and an ordinary host."""
    one, two, three = hosts = lab.make_hosts(3)
    lab.cut(one, three)
    two.daemon_wrapper = WITHOUT_BPF
    two.launch()
    one.launch(two)
    one.stop()
    one.daemon_wrapper = WITHOUT_LIBBPF  # a host that has state starts without the library
    one.relaunch()
    three.launch(two)
    assert "DataPath: user space (slower): libbpf.so.1 is missing: install the package libbpf1" in one.view(
        "status"
    )
    assert "DataPath: user space (slower): eBPF is missing: allow the bpf system call" in two.view("status")
    assert three.report()["Router"]["DataPath"] == "kernel"
    wait_until(lambda: "DataPath: sleeve (slower) between hosts" in three.view("status"))

    boxes = [host.container("box") for host in hosts]
    addresses = [host.attach(box, "--hostname", "box").ip for host, box in zip(hosts, boxes, strict=True)]
    for box in boxes:
        for address in addresses:
            wait_until(
                lambda box=box, address=address: box.pings(address), what=f"{box.name} pings {address}"
            )
    three.tulle(
        "port", "add", "8080", "box:5001"
    )  # only their own host reaches those without eBPF from outside
    for host, address in zip(hosts, addresses, strict=True):
        wait_until(lambda host=host, address=address: f"  {address}:5001  " in host.tulle("port", "ls"))
    receive = (
        "import socket; s = socket.create_server(('', 5001)); print(len(s.accept()[0].makefile('rb').read()))"
    )
    server = boxes[2].start(sys.executable, "-c", receive, output=-1)
    send = f"import socket; socket.create_connection(('{addresses[0 + 2]}', 5001)).sendall(bytes(3_000_000))"
    wait_until(
        lambda: boxes[0].run(sys.executable, "-c", send, check=False).returncode == 0, what="a transfer"
    )
    assert server.communicate(timeout=60)[0].strip() == "3000000"

    stream = boxes[0].ping_stream(addresses[1], lab.directory / "pings")
    wait_until(lambda: boxes[1].name in one.http("GET", "/traffic")[1], what="the partner is known")
    stream.stop()
