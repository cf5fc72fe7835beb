import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.datapath.sleeve.weave_mtu import MIN_MTU, RETEST, MtuSearch


class Path:
    """A path that takes packets up to a size, and the search for it."""

    def __init__(self, takes: int, rtt: float = 0.001) -> None:
        self.takes, self.rtt = takes, rtt
        self.now = 1000.0
        self.search = MtuSearch(1438)
        self.acknowledged: list[tuple[float, int]] = []
        self.tests = 0

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while (due := min([self.search.due(), *(at for at, _ in self.acknowledged)])) <= end:
            self.now = max(self.now, due)
            for item in [item for item in self.acknowledged if item[0] <= self.now]:
                self.acknowledged.remove(item)
                self.search.passed(item[1], self.now)
            size = self.search.due_probe(self.now)
            if size is not None:
                self.tests += 1
                if size <= self.takes:
                    self.acknowledged.append((self.now + self.rtt, size))
        self.now = end

    def limit(self, mtu: int) -> None:
        self.search.limit(mtu, self.now)


def test_the_usual_mtu_is_used_until_the_kernel_reports_one() -> None:
    path = Path(9000)
    path.run(10)
    assert path.search.in_use == 1438
    assert path.tests == 0


def test_an_mtu_reported_by_the_kernel_is_used_immediately_and_tested() -> None:
    path = Path(1438)
    path.limit(1438)
    assert path.search.in_use == 1438
    assert not path.search.is_finished
    path.run(0.1)
    assert path.search.in_use == 1438
    assert path.search.is_finished
    assert path.search.rtt == pytest.approx(0.001)


@given(st.integers(MIN_MTU, 3000), st.integers(MIN_MTU, 3000), st.sampled_from([0.0001, 0.02, 0.3]))
def test_the_search_finds_the_path_mtu(takes: int, limit: int, rtt: float) -> None:
    path = Path(takes, rtt)
    path.limit(limit)
    path.run(60)
    assert path.search.in_use == min(takes, limit)


def test_a_black_hole_is_not_trusted_for_long() -> None:
    path = Path(1000)
    path.limit(1438)
    path.run(2.6)
    assert path.search.in_use <= 1000
    path.run(5)
    assert path.search.in_use == 1000


@given(st.integers(MIN_MTU, 1438), st.integers(MIN_MTU, 1438))
def test_the_search_follows_a_changing_path_mtu(first: int, then: int) -> None:
    path = Path(first)
    path.limit(1438)
    path.run(60)
    path.takes = then
    path.run(RETEST + 2.7)
    assert path.search.in_use <= max(then, MIN_MTU)
    path.limit(1438)
    path.run(30)
    path.limit(1438)
    path.run(30)
    assert path.search.in_use == then


def test_the_kernel_learns_a_lower_path_mtu() -> None:
    path = Path(1438)
    path.limit(1438)
    path.run(10)
    path.takes = 1200
    path.limit(1200)
    assert path.search.in_use == 1200


def test_a_larger_mtu_is_probed_while_the_working_one_stays() -> None:
    path = Path(1200)
    path.limit(1200)
    path.run(1)
    path.limit(8000)
    assert path.search.in_use == 1200
    path.run(20)
    assert path.search.in_use == 1200


def test_the_mtu_is_tentative_only_while_a_larger_one_is_probed() -> None:
    path = Path(1000)
    path.limit(1438)
    assert not path.search.tentative
    path.run(2.6)
    assert path.search.tentative
    path.run(5)
    assert not path.search.tentative


def test_a_path_that_passes_no_size_is_lost_until_one_passes() -> None:
    path = Path(1438)
    path.limit(1438)
    path.run(10)
    path.takes = 0
    path.run(2 * 2.55 + RETEST + 0.1)
    assert path.search.dead
    path.takes = 1200
    path.run(RETEST + 2.6)
    assert not path.search.dead
    path.run(8)
    assert path.search.in_use == 1200


def test_check_now_tests_immediately() -> None:
    path = Path(1438)
    path.limit(1438)
    path.run(0.1)
    path.takes = 0
    before = path.tests
    path.search.check_now(path.now)
    path.run(0.001)
    assert path.tests == before + 1
    path.run(2 * 2.55 + 0.1)
    assert path.search.dead


def test_check_now_has_no_effect_before_the_first_result() -> None:
    path = Path(1438)
    path.search.check_now(path.now)
    path.run(10)
    assert path.tests == 0


def test_on_a_long_path_tests_are_not_sent_again_before_they_can_be_acknowledged() -> None:
    path = Path(1438, rtt=0.2)
    path.limit(1438)
    path.run(10)
    assert path.search.rtt == pytest.approx(0.2)
    before = path.tests
    path.run(100)
    assert path.tests - before <= 100 / RETEST


def test_a_late_acknowledgement_is_accepted() -> None:
    path = Path(1438, rtt=4.0)
    path.limit(1438)
    path.run(60)
    assert path.search.in_use == 1438


@pytest.mark.parametrize("mtu", [0, MIN_MTU - 1, 1439, 65535])
def test_acknowledgements_of_impossible_sizes_are_ignored(mtu: int) -> None:
    path = Path(0)
    path.limit(1438)
    path.search.passed(mtu, path.now)
    path.run(10)
    assert path.search.in_use == MIN_MTU


def test_a_lost_path_is_tested_at_a_bounded_rate() -> None:
    path = Path(0)
    path.limit(1438)
    path.run(60)
    before = path.tests
    path.run(60)
    assert path.tests - before < 60 * 8
