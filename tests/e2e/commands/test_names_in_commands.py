"""Every command accepts the names that users know: a service's short name, and `tulle` for the shared
network.
"""

import json

from lab import Lab, wait_until
from lab.host import Host, tulle_program


def notes(host: Host, line: str) -> str:
    done = host.try_tulle(*line.split())
    assert done.returncode == 0, done.stderr
    return done.stderr


def completed(host: Host, line: str) -> list[str]:
    """What bash is offered for the last word."""
    request = {"_TULLE_COMPLETE": "bash_complete", "COMP_WORDS": line, "COMP_CWORD": str(line.count(" "))}
    printed = host.run(*tulle_program(), env=host.environment() | request).stdout
    return [row.partition(",")[2] for row in printed.splitlines()]


def test_a_short_name_selects_its_network(lab: Lab) -> None:
    first, second = lab.cluster(2)
    for network in ("shop_default", "blog_default"):
        first.tulle("network", "create", network)
    db = str(first.attach(first.container("db"), "--network", "shop_default", "--hostname", "db").ip)
    wait_until(lambda: second.knows("db.shop_default"))

    for name in ("db", "DB", "tasks.db", "nearest.db"):
        assert second.tulle("dns", "lookup", name) == db
    assert second.tulle("dns", "lookup", "db", "--network", "shop_default") == db
    for network in ("blog_default", "tulle"):
        second.refuses("dns", "lookup", "db", "--network", network)
    assert (
        notes(second, "port add 9090:80 db") == "note: the port forwards to db on the network shop_default\n"
    )
    assert notes(second, "port add 127.0.0.1:9091:80 db.shop_default") == ""
    assert notes(second, "port add 9092:80 db --network tulle") == ""
    backends = {port["port"]: port["containers"] for port in second.json("port", "ls")["ports"]}
    assert backends == {"9090/tcp": [f"{db}:80"], "127.0.0.1:9091/tcp": [f"{db}:80"], "9092/tcp": []}
    assert "as it was published: 127.0.0.1:9091/tcp" in second.refuses("port", "rm", "9091").stderr
    assert completed(second, "tulle port rm 127") == ["127.0.0.1:9091/tcp"]
    assert completed(second, "tulle dns lookup d") == ["db", "db.shop_default"]
    assert "db" in completed(first, "tulle policy add d")
    wait_until(lambda: second.tulle("network", "ls").splitlines()[-1].split()[-1] == "h1")

    second.attach(second.container("other"), "--network", "blog_default", "--hostname", "db")
    for line in ("dns lookup db", "port add 9093:80 db"):
        assert "choose with --network: blog_default, shop_default" in second.refuses(*line.split()).stderr
    shared = str(second.attach(second.container("third"), "--hostname", "db").ip)
    assert second.tulle("dns", "lookup", "db") == shared


def test_the_shared_network_is_called_tulle(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.tulle("network", "create", "shop")
    web = host.container("web")
    host.attach(web, "--network", "shop")
    address = host.tulle("network", "connect", "tulle", web.reference)
    shared = json.loads(host.tulle("network", "inspect", "tulle"))
    assert (shared["subnet"], list(shared["containers"].values())) == ("10.32.0.0/12", [address])
    assert notes(host, "gateway add 192.168.8.0/24 h1 --network tulle") == ""
    assert [gateway["network"] for gateway in host.json("gateway", "ls")["gateways"]] == [""]
    assert notes(host, "gateway rm 192.168.8.0/24 --network tulle") == ""
    assert host.tulle("network", "disconnect", "tulle", web.reference) == address
    assert "is the shared network" in host.refuses("network", "rm", "shop", "tulle").stderr
    assert completed(host, "tulle network rm ") == ["shop", "tulle"]


def test_a_dns_name_precedes_its_addresses(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.tulle("dns", "add", "printer", "192.0.2.80", "192.0.2.81")
    host.tulle("dns", "rm", "printer", "192.0.2.81")
    assert host.tulle("dns", "lookup", "printer") == "192.0.2.80"
    host.tulle("dns", "rm", "printer")
    host.refuses("dns", "lookup", "printer")
    assert host.tulle("dns", "add", "-h").startswith("Usage:")
