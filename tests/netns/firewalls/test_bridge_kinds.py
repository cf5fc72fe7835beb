"""Which interfaces of a firewalld zone stand for this host's containers, although they do not exist."""

from lab.namespace import Namespace
from tulle.host.firewall.bridge_kinds import absent_bridges


def test_only_absent_bridges_of_engines_are_ignored(host: Namespace) -> None:
    host.ip("link add docker1 type veth peer name other-end")
    of_engines = {"docker0", "docker_gwbridge", "br-0123456789ab", "podman1", "virbr0", "lxdbr0"}
    others = {"docker1", "eth1", "wg0", "br0", "br-lan", "vmbr0"}
    assert host.inside(lambda: absent_bridges(of_engines | others)) == of_engines
