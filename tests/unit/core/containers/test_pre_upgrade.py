from tulle.core.containers.pre_upgrade import pre_upgrade_containers
from tulle.events import Save
from tulle.host.state.store import Record


def test_only_the_containers_at_the_first_start_are_old() -> None:
    saved: list[Save] = []
    old = [Record("container", "labelled", b"{}"), Record("rules", "ruled", b"{}"), Record("node", "x", b"")]
    assert pre_upgrade_containers(old, saved.append) == {"labelled", "ruled"}
    later = [Record("container", "new", b"{}"), *(Record(s.kind, s.key, s.value or b"") for s in saved)]
    assert pre_upgrade_containers([*old, *later], saved.append) == {"labelled", "ruled"}


def test_a_new_host_never_has_old_containers() -> None:
    saved: list[Save] = []
    assert not pre_upgrade_containers([], saved.append)
    later = [Record("container", "new", b"{}"), *(Record(s.kind, s.key, s.value or b"") for s in saved)]
    assert not pre_upgrade_containers(later, saved.append)
