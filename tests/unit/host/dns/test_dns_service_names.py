"""Services of a swarm are answered with their replicas."""

import dns.message
import dns.rrset

from tulle.host.dns.service_names import tasks_query, with_replicas


def reply(query: bytes, *addresses: str) -> bytes:
    message = dns.message.make_response(dns.message.from_wire(query))
    if addresses:
        message.answer.append(dns.rrset.from_text(message.question[0].name, 600, "IN", "A", *addresses))
    return message.to_wire()


def query(name: str, kind: str = "A") -> bytes:
    return dns.message.make_query(name, kind).to_wire()


def test_replicas_take_the_place_of_the_virtual_address() -> None:
    asked = query("db.")
    tasks = tasks_query(asked, reply(asked, "10.0.1.2"))
    assert tasks is not None
    assert str(dns.message.from_wire(tasks).question[0].name) == "tasks.db."
    answer = with_replicas(asked, reply(tasks, "10.0.1.3", "10.0.1.4"))
    assert answer is not None
    found = dns.message.from_wire(answer)
    assert found.id == dns.message.from_wire(asked).id
    assert {str(record) for records in found.answer for record in records} == {"10.0.1.3", "10.0.1.4"}
    assert str(found.answer[0].name) == "db."
    assert with_replicas(asked, reply(tasks)) is None, "a container that is no service"


def test_other_queries_are_not_changed() -> None:
    """Names with dots would be asked of servers outside."""
    for name, kind, addresses in (
        ("db.", "A", []),
        ("example.org.", "A", ["192.0.2.1"]),
        ("db.", "AAAA", []),
    ):
        asked = query(name, kind)
        assert tasks_query(asked, reply(asked, *addresses)) is None
    assert tasks_query(b"no message", b"") is None
    assert with_replicas(query("db."), b"no message") is None
