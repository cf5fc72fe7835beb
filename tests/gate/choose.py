"""Writes ``by_coverage.txt``: the files whose slow tests add the most coverage per second."""

import base64
import json
import zlib
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from gate import BY_COVERAGE

TOTAL_HITS = Path(__file__).parents[2] / "build/coverage/hits"
RECORDS = TOTAL_HITS.with_name("tests")
BUDGET = 1000
"""Seconds of all chosen tests together. Four run at a time."""


@dataclass
class Measurement:
    seconds: float = 0
    hits: int = 0
    """One bit for each statement and branch that ran."""


def read_records() -> tuple[int, dict[str, Measurement]]:
    """The hits of the quick and the required tests, and the other tests by file."""
    always, files = Measurement(), defaultdict[str, Measurement](Measurement)
    for records in RECORDS.glob("*.jsonl"):
        for record in map(json.loads, records.read_text().splitlines()):
            is_optional = record["is_slow"] and not record["is_required"]
            file = record["node_id"].removeprefix("tests/").partition("::")[0]
            measurement = files[file] if is_optional else always
            measurement.seconds += record["seconds"]
            measurement.hits |= int.from_bytes(zlib.decompress(base64.b64decode(record["hits"])))
    return always.hits, files


def main() -> None:
    covered, candidates = read_records()
    seconds_left, chosen = BUDGET, []

    def gain_per_second(file: str) -> float:
        return (candidates[file].hits & ~covered).bit_count() / candidates[file].seconds

    while candidates and gain_per_second(best := max(candidates, key=gain_per_second)):
        measurement = candidates.pop(best)
        if measurement.seconds <= seconds_left:
            chosen.append(best)
            covered |= measurement.hits
            seconds_left -= measurement.seconds
    BY_COVERAGE.write_text("\n".join(["# Written by `make choose-gate`.", *sorted(chosen), ""]))
    share = covered.bit_count() / TOTAL_HITS.stat().st_size
    print(f"chose {len(chosen)} files; the gate covers {share:.1%} of all statements and branches")


if __name__ == "__main__":
    main()
