"""A database with ``network_mode: service:web`` is claimed, although Docker asks no driver at its start."""

from shop_services import REFUSED, create_network, labels, start_web, wait_owners

from lab import wait_until
from lab.engines import IMAGE, Engine
from testlib.problem_codes import provoked
from tulle.problems import Code


def create_db(engine: Engine) -> None:
    options = "--name=pod-db-1", "--network=container:pod-web-1", "--volume=pod_data:/data"
    serve = "nc", "-ll", "-p", "5433", "-e", "echo", engine.host.short
    engine.docker("create", *options, "--stop-signal=KILL", *labels("pod", "db"), IMAGE, *serve)


def test_a_second_sidecar_with_data_is_cut_off_and_stops_the_next_start(joined: list[Engine]) -> None:
    first, second = joined
    create_network("pod", first, second)
    for engine in joined:
        start_web(engine, "pod")
        create_db(engine)
        engine.docker("start", "pod-db-1")
        wait_owners(joined, "pod", first)
    problem = wait_until(lambda: provoked(Code.SECOND_COPY, second.host.report()))
    assert "pod-db-1 is a second copy" in problem
    assert "pod-web-1 has no DNS names" in problem

    def replies(name: str) -> set[str]:
        ask = f"for n in $(seq 10); do timeout 2 nc {name} 5433 </dev/null | grep . || echo none; done"
        return set(first.inside("pod-web-1", "sh", "-c", ask).split())

    address = second.inside("pod-web-1", "hostname", "-i").split()[0]
    wait_until(lambda: replies("web") == {first.host.short} and replies(address) == {"none"})
    second.docker("stop", "pod-db-1", "pod-web-1")
    refusal = second.docker("start", "pod-web-1", check=False).stderr
    assert f"the service db of pod {REFUSED} {first.host.short}" in refusal
    second.docker("rm", "pod-db-1")
    wait_until(lambda: second.docker("start", "pod-web-1", check=False).returncode == 0)
