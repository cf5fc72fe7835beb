"""Measure, save the results in bench/results, and write the pages. Run it as root, on an idle machine.

    python -m bench            one more run of each part; after an interruption, of those that lack it
    python -m bench PART...    one more run of these parts

A timed run is not saved if the machine is busy before or after it.
With SMOKE=1, the parts make few rounds, and results and pages go to build/bench-smoke.
A part that fails keeps its previous result, and the others still run. The exit status is 2 if a part failed,
and otherwise 1 if a result misses a requirement.
"""

import importlib
import multiprocessing
import os
import signal
import sys
import time
from contextlib import suppress
from types import ModuleType

from bench import ROOT, page, requirements, results
from bench.effort import SMOKE, effort
from bench.idle import is_idle
from bench.parts import PARTS, whole_run

CLEANUP_SECONDS = 30
PROGRESS = ROOT / "build" / effort("bench-progress", "bench-smoke-progress")


def main() -> int:
    if unknown := set(sys.argv[1:]) - PARTS.keys():
        sys.exit(f"bench: there is no part {min(unknown)}; choose from {', '.join(PARTS)}")
    if os.geteuid() != 0:
        sys.exit("bench: this creates network namespaces; run it as root")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("bench: terminated"))  # the parts inherit it
    began = time.monotonic()
    failed = [part for part in sys.argv[1:] or whole_run(PROGRESS) if not _measure_in_process(part)]
    written = page.write_pages()
    print(f"bench: wrote {' and '.join(written)} after {(time.monotonic() - began) / 60:.1f} minutes")
    entries = results.load().items()
    missed = [line for part, entry in entries for line in requirements.missed(part, entry["runs"])]
    for requirement in missed:
        print(f"bench: MISSED: {requirement}", file=sys.stderr)
    if failed:
        print(f"bench: FAILED, so any previous result remains: {' '.join(failed)}", file=sys.stderr)
        return 2
    return 1 if missed else 0


def _measure_in_process(part: str) -> bool:
    """Whether it succeeded. If not, its process has printed why."""
    print(f"bench: {part} ...", flush=True)
    began = time.monotonic()
    process = multiprocessing.get_context("fork").Process(target=_measure, args=(part,))
    process.start()
    try:
        process.join(60 * PARTS[part])
        outcome = {0: "done", None: "TIMED OUT"}.get(process.exitcode, "FAILED")
    finally:
        process.terminate()
        process.join(CLEANUP_SECONDS)
        _kill_session(process.pid)
    print(f"bench: {part} {outcome} after {time.monotonic() - began:.0f} s", flush=True)
    return outcome == "done"


def _measure(part: str) -> None:
    os.setsid()
    module, origin = importlib.import_module(f"bench.{part}"), results.origin()
    _require_idle(module)
    result = module.run()
    _require_idle(module)
    rivals = module.rivals() if hasattr(module, "rivals") else {}
    results.add_run(part, origin | {"rivals": rivals}, result)


def _require_idle(part: ModuleType) -> None:
    is_timed = part.is_timed() if hasattr(part, "is_timed") else True
    if is_timed and not SMOKE and not is_idle():
        sys.exit("bench: the machine is busy, so nothing is recorded; stop other work, or use SMOKE=1")


def _kill_session(session: int | None) -> None:
    """What an interrupted part leaves running, such as a QEMU guest, would distort the next figures."""
    for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
        with suppress(ProcessLookupError):
            if os.getsid(pid) == session:
                os.kill(pid, signal.SIGKILL)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("bench: interrupted; run it again to resume")
