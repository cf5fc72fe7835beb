from tulle.core.node.overload import OFTEN, WITHIN, Overload


def test_a_host_without_processor_time_is_reported_and_a_single_pause_is_not() -> None:
    overload = Overload()
    for second in range(100):
        overload.waited(0.1, second)
    overload.waited(30, 100)
    assert overload.problem(100) == ""
    for second in range(OFTEN):
        overload.waited(1.5, 101 + second)
    assert "this host is overloaded: the daemon waits up to 1.5 s" in overload.problem(104)
    assert overload.problem(104 + WITHIN) == ""
