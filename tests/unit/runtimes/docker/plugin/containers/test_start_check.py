"""Which containers a ``Join`` asks the features about."""

from core.containers.records_rig import RecordsRig, service

from testlib.stand_ins import UNUSED
from tulle.core.containers.inventory import Interface, Runtime
from tulle.runtimes.docker.plugin.containers.start_check import StartCheck


async def test_a_join_asks_only_about_containers_without_endpoints() -> None:
    rig, asked = RecordsRig(), list[str]()
    check = StartCheck(UNUSED, rig.inventory, UNUSED, lambda each: asked.append(each.id) or "", bool)
    endpoints = [rig.connect(f"other{number}") for number in range(5)]
    for number, endpoint in enumerate(endpoints):
        interfaces = (Interface(veth=endpoint.veth),)
        rig.inventory.put(service(f"web-{number}", runtime=Runtime.DOCKER, data=(), interfaces=interfaces))
    rig.inventory.put(service("db-1", runtime=Runtime.DOCKER, data=()))
    await check.check(UNUSED)
    assert asked == ["db-1"]

    rig.inventory.remove("db-1")
    rig.inventory.id_of = lambda endpoint: "web-0"
    check.endpoint_changed(rig.veths.endpoints.remove(endpoints[0].veth))
    await check.check(UNUSED)
    assert asked == ["db-1", "web-0"]
