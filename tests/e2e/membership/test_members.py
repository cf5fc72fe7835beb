"""``tulle cluster rotate`` and ``tulle host revoke`` on real hosts, while containers talk."""

import ipaddress
import os
import signal
import socket

from lab import Lab, wait_until

PASSWORD = "the-first-one"


def test_a_new_password_interrupts_nothing_and_a_revoked_host_is_cut_off(lab: Lab) -> None:
    one, two, three = lab.cluster(3, "--password", PASSWORD)
    boxes = [host.container("box") for host in (one, two, three)]
    addresses = [host.attach(box).ip for host, box in zip((one, two, three), boxes, strict=True)]
    wait_until(lambda: all(boxes[0].pings(address) for address in addresses[1:]), what="pings across")

    stream = boxes[0].ping_stream(addresses[1], lab.directory / "ping.log")
    with boxes[1].inside(lambda: socket.create_server((str(addresses[1]), 7000))) as server:
        client = boxes[0].inside(lambda: socket.create_connection((str(addresses[1]), 7000), 60))
        session = server.accept()[0]
    wait_until(lambda: stream.replies > 5)
    assert "/state/password" in one.tulle("cluster", "rotate")
    assert "receive it" not in two.tulle("cluster", "rotate")
    answers = stream.replies
    wait_until(lambda: stream.replies > answers + 20)
    client.sendall(b"still here")
    assert session.recv(100) == b"still here"
    client.close()
    session.close()
    sent, answered = stream.stop()
    wait_until(lambda: {line.split()[-1] for line in one.view("members").splitlines()} == {"member"})

    three.stop()
    three.relaunch()  # with the first password, as its configuration still says
    wait_until(lambda: "is ignored" in three.log.read_text(), what="the old password is ignored")
    late = lab.host()
    late.launch("--password-file", three.state / "password", one)
    lab.wait_connected([one, two, three, late])

    wait_until(lambda: boxes[0].pings(addresses[2]), what="a ping to the host that will be revoked")
    two.tulle("host", "revoke", three.short)
    wait_until(lambda: not boxes[0].pings(addresses[2], wait=1), what="the revoked host's traffic is dropped")
    wait_until(lambda: not boxes[2].pings(addresses[1], wait=1), what="the same on the other host")
    lab.wait_connected([one, two, late])
    wait_until(
        lambda: any(
            f"{three.short} " in line and "revoked" in line for line in one.view("members").splitlines()
        )
    )
    three.stop()
    three.relaunch()
    assert three.short not in one.view("connections")
    assert "revoked" in str(one.refuses("host", "revoke", three.short))
    assert answered >= sent - 1, "only the last answer may be on its way: new passwords interrupt nothing"


def test_frames_of_a_revoked_host_are_refused_immediately_in_trusted_subnets(lab: Lab) -> None:
    """Its daemon does not hear of it, and its kernel goes on sending. Nothing there is encrypted."""
    hosts = one, two, stolen = lab.make_hosts(3)
    trusted = str(ipaddress.ip_interface(f"{one.address}/16").network)
    for host in hosts:
        host.launch("--password", PASSWORD, "--trusted-subnets", trusted, *([one] if host is not one else []))
    lab.wait_connected([*hosts])
    box, thief = one.container("box"), stolen.container("thief")
    address = one.attach(box).ip
    stolen.attach(thief)
    wait_until(lambda: thief.pings(address) and "fastdp" in one.view("connections"), what="unencrypted pings")
    os.kill(stolen.process.pid, signal.SIGSTOP)
    try:
        two.tulle("host", "revoke", stolen.short)
        wait_until(lambda: "revoked" in one.view("members"), what="the news on the other host")
        wait_until(lambda: not thief.pings(address, wait=1), 5, "the kernel knows it, too")
        assert not any(thief.pings(address, wait=1) for _ in range(3))
    finally:
        os.kill(stolen.process.pid, signal.SIGCONT)
