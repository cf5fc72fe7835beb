"""The state of a remote host follows the evidence, and each transition is logged."""

from tulle.node.host_states import Evidence, HostStates


def test_the_life_of_a_host() -> None:
    hosts = HostStates(lambda peer: f"h{peer}")
    for facts, transition, is_failed in (
        ("known connected", None, True),
        ("known connected routed", None, False),
        ("known probed", "up -> suspect", False),
        ("known probed answered", "suspect -> no daemon", False),
        ("known probed answered hung", "no daemon -> hung", False),
        ("known probed answered silent", "hung -> failed", True),
        ("known connected", None, True),
        ("known connected routed", "failed -> up", False),
        ("known probed silent", "up -> failed", True),
        ("", None, False),
        ("known probed", None, True),
        ("known probed answered", "failed -> no daemon", False),
        ("known probed silent", "no daemon -> failed", True),
        ("", None, False),
        ("known connected", None, True),
        ("known connected routed", "failed -> up", False),
        ("removed", "up -> left", False),
    ):
        logged = hosts.update(Evidence(**{fact: {2} for fact in facts.split()}))
        assert [log.text.split(": ")[:2] for log in logged] == (
            [["host h2", transition]] if transition else []
        )
        assert (2 in hosts.failed) == is_failed
    assert hosts.states == {}
