"""A swarm manager that has just lost its leader takes 20 seconds for each request that involves the swarm."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from lab import Lab
from lab.engines import Engine, swarm_managers


@pytest.mark.long
def test_a_new_network_works_on_a_manager_that_was_just_cut_off() -> None:
    def start_errors(engine: Engine, options: list[str]) -> str:
        network = f"shop{engine.host.number}"
        engine.docker("network", "create", "--driver", "tulle", *options, network, timeout=90)
        return engine.docker(
            "run", "--network", network, engine.image, "true", check=False, timeout=90
        ).stderr

    with Lab() as lab, ThreadPoolExecutor() as pool:
        _, *followers = managers = swarm_managers(lab, 3)
        lab.partition(*([engine.host] for engine in managers))
        assert list(pool.map(start_errors, followers, [[], ["--subnet", "10.9.0.0/24"]])) == ["", ""]
