"""The names of an unreachable host are the last resort."""

from lab import Lab, wait_until


def test_its_names_resolve_until_it_is_removed(lab: Lab) -> None:
    one, two = lab.cluster(2)
    client = one.container("client")
    one.attach(client)
    address = two.attach(two.container("db"), "--hostname", "db").ip
    wait_until(lambda: client.resolve("db") == [address])
    lab.partition([one], [two])
    wait_until(lambda: not one.knows("db"), 120, "the name is dormant")
    assert client.resolve("db") == [address]
    one.tulle("host", "rm", "--force", two.short)
    wait_until(lambda: not client.resolve("db"), what="the name is gone")
