"""The names and images of Docker containers, as the engine tells them."""

from tulle.runtimes.docker.client import Actor, Event, Summary
from tulle.runtimes.docker.container_names import ContainerNames


def event(action: str, **attributes: str) -> Event:
    return Event(kind="container", action=action, actor=Actor(id="c1", attributes=attributes))


def test_events_change_what_the_list_has_told() -> None:
    known = ContainerNames()
    known.on_resync([Summary(id="c1", names=["/web"], image="nginx"), Summary(id="c2", names=["/db"])])
    assert (known.by_id, known.images) == ({"c1": "web", "c2": "db"}, {"c1": "nginx", "c2": ""})
    known.on_event(event("rename", name="/www", image="nginx"))
    assert (known.by_id["c1"], known.images["c1"]) == ("www", "nginx")
    known.on_event(event("destroy", name="/www", image="nginx"))
    assert (known.by_id, known.images) == ({"c2": "db"}, {"c2": ""})
