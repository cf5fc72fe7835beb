"""The order of an endpoint's subscribers does not depend on the order of construction."""

from tulle.host.containers.endpoint_events import Event, Subscriber


def test_handlers_have_the_listed_order_and_none_replaces_another() -> None:
    event = Event[str]()
    event.subscribe(Subscriber.ADVERTISER, "advertise")
    event.subscribe(Subscriber.FEATURES, "quarantine")
    event.subscribe(Subscriber.FEATURES, "policy")
    event.subscribe(Subscriber.ANTI_SPOOFING, "guard")
    assert list(event) == ["guard", "quarantine", "policy", "advertise"]
