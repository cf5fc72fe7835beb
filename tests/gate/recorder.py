"""A pytest plugin for ``scripts/coverage`` that records each test's time and coverage, daemons included."""

import base64
import json
import mmap
import os
import re
import time
import zlib
from collections.abc import Generator

import pytest

from gate.choose import RECORDS, TOTAL_HITS

_NO_HITS = bytes(TOTAL_HITS.stat().st_size)
_HITS = RECORDS / f"{os.getpid()}.hits"

# Before tulle is imported, so that this process and its children share a file that no other worker writes.
RECORDS.mkdir(exist_ok=True)
_HITS.write_bytes(_NO_HITS)
os.environ["COVERAGE_HITS"] = str(_HITS)


def _take_hits() -> bytes:
    """Move this worker's hits to the total, which ``scripts/coverage`` reports."""
    with _HITS.open("r+b") as mapped:  # never truncated, since running processes have mapped it
        hits = mapped.read()
        mapped.seek(0)
        mapped.write(_NO_HITS)
    with TOTAL_HITS.open("r+b") as file, mmap.mmap(file.fileno(), 0) as total:
        for run in re.finditer(b"\x01+", hits):  # no zeros, which would erase other workers' hits
            total[run.start() : run.end()] = run[0]
    return hits


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    began = time.monotonic()
    result = yield
    record = {
        "node_id": item.nodeid,
        "is_slow": item.get_closest_marker("slow") is not None,
        "is_required": any("by_coverage" not in mark.kwargs for mark in item.iter_markers("gate")),
        "seconds": time.monotonic() - began,
        "hits": base64.b64encode(zlib.compress(_take_hits(), 1)).decode(),
    }
    with _HITS.with_suffix(".jsonl").open("a") as records:
        print(json.dumps(record), file=records)
    return result
