"""Which names tulle leaves to Docker's resolver."""

from tulle.core.containers.bridged_services import BridgedServices
from tulle.core.containers.inventory import ContainerInfo, Interface, Inventory, Runtime
from tulle.events import Save
from tulle.networks.endpoints import DOCKER_NETWORK, Container, Endpoint, Endpoints
from tulle.networks.network import SHARED
from tulle.resources.labels import Labels


def service(project: str, name: str, *networks: str, link: str = "") -> ContainerInfo:
    interfaces = (Interface(veth=f"{name}@{one}", network_id=one, aliases=(name,)) for one in networks)
    return ContainerInfo(
        id=name,
        runtime=Runtime.DOCKER,
        name=f"{project}-{name}-1",
        labels=Labels(project=project, service=name),
        interfaces=tuple(interfaces),
        links=(("sql", link),) if link else (),
    )


def on_tulle(name: str) -> Endpoint:
    return Endpoint(Container(name, name, name), SHARED, (), "", "", f"{name}@tulle", 1, DOCKER_NETWORK)


def test_only_own_services_that_tulle_cannot_reach_are_left_to_docker_even_after_a_restart() -> None:
    endpoints, saved = Endpoints(), list[Save]()
    for name in ("web", "api", "new"):
        endpoints.put(on_tulle(name))
    before = Inventory(endpoints, keep=saved.append)
    web, db = service("shop", "web", "bridge", "tulle", link="shop-db-1"), service("shop", "db", "bridge")
    others = service("shop", "api", "bridge", "tulle"), service("shop", "job", "other")
    for container in (web, db, *others, service("blog", "cache", "bridge")):
        before.put(container)

    records = [(record.kind, record.key, record.value or b"") for record in saved]
    bridged = BridgedServices(Inventory(endpoints, records), endpoints)
    bridged.start()
    assert bridged.names_for(on_tulle("web")) == {"db", "shop-db-1", "sql"}
    assert bridged.names_for(on_tulle("new")) >= {"db", "cache", "sql"}, "it may be in any project"
    assert bridged.update(db, db) == []
    assert web in bridged.update(db, None)
    assert not bridged.names_for(on_tulle("web"))
