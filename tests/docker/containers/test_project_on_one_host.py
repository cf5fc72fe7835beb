"""The README's project on one host: its containers skip the bridge, and Docker notices no difference."""

from lab import Lab
from lab.engines import joined_engines
from lab.reach import SILENT, Echo, attempt, is_allowed
from testlib.local_bypass import ROUND_TRIPS, OfProcess, connected, filter_bridges, wait_for_bypass

SIZE = 10_000


def test_a_client_with_ports_and_a_server_with_a_policy(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1)
    host = engine.host
    filter_bridges(host)
    engine.docker("network", "create", "--driver", "tulle", "shop")
    engine.run("db", options=["--network", "shop", "--label", "tulle.allow=web"])
    engine.run("web", options=["--network", "shop", "--publish", "8080:8080"])
    web, db = (OfProcess(name, engine.pid(name)) for name in ("web", "db"))
    address = engine.inspect("db")["NetworkSettings"]["Networks"]["shop"]["IPAddress"]

    def docker_stats() -> list[int]:
        _, stats = engine.api("GET", "/containers/db/stats?stream=false&one-shot=true")
        return [stats["networks"]["eth0"][counter] for counter in ("rx_bytes", "tx_bytes")]

    with Echo(db, 22), Echo(web, 8080):
        assert is_allowed(web, address, 22)
        assert is_allowed(db, host.address, 8080)
    with connected(web, db, address) as connection:
        wait_for_bypass(host, connection)
        before = docker_stats()
        connection.talk(size=SIZE)
        for earlier, later in zip(before, docker_stats(), strict=True):
            assert 1 < (later - earlier) / (ROUND_TRIPS * SIZE) < 1.5

        with connected(db, web, host.address, 8080) as through_ports:
            for _ in range(ROUND_TRIPS):
                connection.talk(1)
                through_ports.talk(1)

        host.run("iptables", "-I", "DOCKER-USER", "-p", "tcp", "--dport", "22", "-j", "DROP")
        with Echo(db, 22):
            for _ in range(3):
                connection.talk(3)
                assert attempt(web, address, 22) == SILENT
