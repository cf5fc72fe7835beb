"""A container that starts again gets its address back, and no other container inherits it."""

import pytest

from lab.engines import Engine


def address(engine: Engine, container: str, network: str) -> str:
    return str(engine.inspect(container)["NetworkSettings"]["Networks"][network]["IPAddress"])


@pytest.mark.parametrize("network", ["tulle", "shop"])
def test_only_the_same_container_gets_the_address(joined: list[Engine], network: str) -> None:
    first, second = joined
    if network != "tulle":
        first.docker("network", "create", "-d", "tulle", network)
        second.wait_network(network)
    second.run("guest")
    second.run("web", options=["--network", network])
    before = address(second, "web", network)
    second.docker("stop", "web")
    second.run("other", options=["--network", network])
    second.docker("network", "connect", network, "guest")
    assert before not in {address(second, name, network) for name in ("other", "guest")}
    second.docker("start", "web")
    assert address(second, "web", network) == before
    second.docker("restart", "web")
    assert address(second, "web", network) == before
    second.inside("other", "ping", "-c", "1", "-w", "20", before)
    for change in "disconnect", "connect":
        second.docker("network", change, network, "web")
    assert address(second, "web", network) != before, "that is how a container gets rid of an address"

    names = "web", "other", "guest"
    former = {address(second, name, network): name for name in names}
    for restart in [second.start_docker("restart", name) for name in names]:
        restart.communicate(timeout=120)
        assert restart.returncode == 0
    assert all(former.get(address(second, name, network), name) == name for name in names)
    second.docker("rm", "--force", *names)
