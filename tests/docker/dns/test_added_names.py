"""``dns add`` for containers that Docker has connected."""

from lab import Lab, wait_until
from lab.engines import joined_engines


def test_an_added_name_lasts_as_long_as_the_address(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1)
    host = engine.host
    engine.docker("network", "create", "-d", "tulle", "shop")
    for network in ("tulle", "shop"):
        web, client = f"{network}-web", host.container(f"{network}-client")
        host.attach(client, *(["--network", network] if network == "shop" else []))
        engine.run(web, options=["--network", network])
        wait_until(lambda web=web: web in host.view("dns"), what="Docker has reported the container")
        host.tulle("dns", "add", "-h", "www", web)
        address = engine.inspect(web)["NetworkSettings"]["Networks"][network]["IPAddress"]
        assert set(map(str, host.knows("www"))) == {address}
        wait_until(lambda client=client: client.pings("www"))
        engine.docker("network", "disconnect", network, web)
        wait_until(lambda: not host.knows("www"), what="the name does not pass to the address's next holder")
