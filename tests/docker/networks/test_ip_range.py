"""All hosts choose addresses from a network's ``ip_range``, and leave the others for fixed addresses."""

from ipaddress import IPv4Address, IPv4Network

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines

RANGES = {"low": "10.98.1.0/27", "high": "10.98.2.128/27", "tiny": "10.98.3.8/30"}


def start(engine: Engine, name: str, network: str, *options: str) -> IPv4Address:
    engine.run(name, options=["--network", network, "--stop-timeout", "0", *options])
    return IPv4Address(engine.inspect(name)["NetworkSettings"]["Networks"][network]["IPAddress"])


def test_both_hosts_allocate_from_the_range_even_in_a_partition(lab: Lab) -> None:
    one, two = joined_engines(lab, 2)
    for name, part in RANGES.items():
        subnet = IPv4Network(part).supernet(new_prefix=24)
        one.docker("network", "create", "-d", "tulle", f"--subnet={subnet}", f"--ip-range={part}", name)
        two.wait_network(name)
    for name in ("low", "high"):
        found = {start(engine, f"{name}{i}", name) for i, engine in enumerate((two, one, two))}
        assert len(found) == 3
        assert all(address in IPv4Network(RANGES[name]) for address in found), found
        wait_until(lambda name=name: one.inside(f"{name}1", "ping", "-c1", "-W1", f"{name}0"))
    assert str(start(two, "fixed", "low", "--ip", "10.98.1.200")) == "10.98.1.200"

    refused = two.docker("run", "--rm", "--network", "tiny", IMAGE, "true", check=False)
    assert "the ip_range 10.98.3.8/30 of tiny is too small" in refused.stderr
    assert str(start(two, "chosen", "tiny", "--ip", "10.98.3.77")) == "10.98.3.77"
    assert "ip_range" not in one.host.view("status") + two.host.view("status")

    lab.partition([one.host], [two.host])
    apart = {start(engine, "apart", "high") for engine in (one, two)}
    assert len(apart | found) == 5
    assert all(address in IPv4Network(RANGES["high"]) for address in apart), apart
