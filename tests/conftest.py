"""Rules of the whole suite: which tests need a kernel, who may skip, and how hypothesis behaves.

Tests under ``netns``, ``e2e`` and ``docker`` need root and network namespaces.
Elsewhere they are skipped with the reason; with ``CI=true`` such a skip is a failure, unless the
kernel itself lacks the feature (see ``lab.probe``).
"""

import fcntl
import gc
import os
import signal
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import hypothesis
import pytest

import gate
from lab import Lab, machine, probe
from lab.mode import marked_mode
from tulle.host.concurrency import failures

_CI = os.environ.get("CI") == "true"
_TESTS = Path(__file__).parent
_SLOW_DIRECTORIES = {_TESTS / "e2e", _TESTS / "docker"}
_KERNEL_DIRECTORIES = {
    _TESTS / name for name in ("netns", "e2e", "docker", "systems/compose", "systems/nomad")
}
_LONGEST_FILE = _TESTS / "sim/whole/test_promises.py"
"""A file stays in one process. If this one started last, it would run alone for minutes."""

hypothesis.settings.register_profile("default", deadline=None)
hypothesis.settings.register_profile("ci", deadline=None, derandomize=True, print_blob=True)
hypothesis.settings.load_profile("ci" if _CI else "default")

Lab.save_cpu()

gc.set_threshold(20_000)  # the simulator and hypothesis make many objects, and hardly any cycles

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # of a command in the background, and all its children
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    chosen_files = gate.chosen_files()
    for item in items:
        if item.path in chosen_files:
            item.add_marker(pytest.mark.gate(by_coverage=True))
        if not _KERNEL_DIRECTORIES.isdisjoint(item.path.parents):
            item.add_marker(pytest.mark.netns)
        is_smoke = item.get_closest_marker("smoke")
        is_property_test = hypothesis.is_hypothesis_test(getattr(item, "obj", None))
        if (
            is_property_test
            or item.get_closest_marker("long")
            or not (is_smoke or _SLOW_DIRECTORIES.isdisjoint(item.path.parents))
        ):
            item.add_marker(pytest.mark.slow)
    items.sort(key=lambda item: item.path != _LONGEST_FILE)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Every process imports every file, so ``make test`` and ``make test-wireguard`` skip files early."""
    if config.option.markexpr == "wireguard and not long":
        required = "mark.wireguard"
    elif config.option.markexpr == "not slow" and not _SLOW_DIRECTORIES.isdisjoint(collection_path.parents):
        required = "mark.smoke"
    else:
        return None
    return (
        True if collection_path.match("test_*.py") and required not in collection_path.read_text() else None
    )


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """One process at a time imports a file. In a fresh checkout, each would otherwise compile all files."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def pytest_configure(config: pytest.Config) -> None:
    if machine.requires_wireguard() and not machine.has_link_kind("wireguard"):
        raise pytest.UsageError("LAB_WIREGUARD=required, but this kernel lacks it; use make test-wireguard")


def pytest_collection_finish() -> None:
    """The collected tests stay until the end, so the garbage collector need not visit them again."""
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    Lab.default_mode = marked_mode(getattr(item, "module", None))
    if item.get_closest_marker("netns") and (reason := machine.missing()):
        pytest.skip(reason)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """In CI a test that skips where it could have run has hidden something: make it fail."""
    report = yield
    made = getattr(item, "funcargs", {}).get("lab")
    if report.failed and isinstance(made, Lab):
        report.sections.append(("what the daemons logged", made.logs()))
    if _CI and report.skipped and not hasattr(report, "wasxfail"):
        reason = str(call.excinfo.value) if call.excinfo else ""
        if item.get_closest_marker("netns") and not reason.startswith(probe.ACCEPTED_IN_CI):
            report.outcome = "failed"
            report.longrepr = f"{item.nodeid} may not be skipped with CI=true: {reason}"
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """One line for all skipped tests, of which there are hundreds without root."""
    skipped = terminalreporter.stats.get("skipped", [])
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in skipped)
    if reasons and not terminalreporter.hasopt("s"):
        listed = "; ".join(f"{count} ({reason})" for reason, count in reasons.most_common())
        terminalreporter.write_line(f"Skipped tests: {listed}")


@pytest.fixture
def lab(request: pytest.FixtureRequest) -> Generator[Lab]:
    """A lab of its own for the test; everything in it is gone afterwards. See ``also_over_ipv6``."""
    mode = marked_mode(request.function, request.module)
    with Lab(families=getattr(request, "param", "4"), mode=mode) as made:
        yield made


@pytest.fixture(autouse=True)
def _no_earlier_failures() -> None:
    """The list belongs to the process."""
    failures.clear()
