"""Compares the Compose files below a directory, one of each shape. Exits with 1 if any differs."""

import argparse
import json
import subprocess
import sys
import zlib
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import yaml

from lab import Lab, machine
from lab.namespace import CommandFailed
from systems.compose_files.comparison import Comparison, NotComparable
from systems.compose_files.document import Section, load
from systems.compose_files.refusals import refusals
from systems.compose_files.shape import reduce, signature

_MAX_SHOWN = 8
_UNREADABLE = OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError, yaml.YAMLError
"""Collections also have templates, fragments and other YAML files."""

Result = dict[str, list[str]]
"""The differences for each placement. It is empty if the file does not start on a bridge."""


def shapes_below(directory: Path) -> Iterator[tuple[str, Section]]:
    """In a fixed, shuffled order, so that the first files are a sample of all subdirectories."""
    files = [str(path.relative_to(directory)) for path in directory.rglob("*.y*ml")]
    for file in sorted(files, key=_checksum):
        try:
            shape = reduce(load(directory / file))
        except _UNREADABLE as error:
            print(f"{file}: skipped: {error}".splitlines()[0])
        else:
            yield file, shape


def distinct_shapes(directory: Path) -> Iterator[tuple[str, Section]]:
    seen = set()
    for file, shape in shapes_below(directory):
        if signature(shape) not in seen:
            seen.add(signature(shape))
            yield file, shape


def compare(pending: list[tuple[str, Section]]) -> Iterator[tuple[str, Result]]:
    """All files share a cluster, as a user's projects do, until a file leaves it in an unknown state."""
    while pending:
        with Lab() as lab:
            comparison = Comparison(lab)
            while pending:
                file, shape = pending.pop(0)
                try:
                    yield file, comparison.differences(f"p{_checksum(file):x}", shape)
                except NotComparable as error:
                    print(f"{file}: skipped: on a bridge: {error}")
                    yield file, {}
                except (AssertionError, CommandFailed, OSError, subprocess.TimeoutExpired) as error:
                    yield file, {"aborted": [str(error)]}
                    break


def report(file: str, result: Result) -> None:
    for placement, differences in result.items():
        verdict = "DIFFERS" if differences else "as on a bridge"
        print(f"{file}, {placement}: {verdict}", *differences[:_MAX_SHOWN], sep="\n    ", flush=True)


def list_refusals(directory: Path, limit: int | None) -> int:
    verdicts = []
    for file, _ in islice(shapes_below(directory), limit):
        for service, reason in refusals(load(directory / file)).items():
            print(f"{file}: {service}: {reason or 'starts'}")
            verdicts.append(bool(reason))
    print(f"a second host refuses {sum(verdicts)} of {len(verdicts)} services")
    return int(not verdicts)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m systems.compose_files", description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--limit", type=int, help="at most this many shapes")
    parser.add_argument(
        "--results", type=Path, help="a JSON file for all differences; a later run resumes it"
    )
    parser.add_argument("--refusals", action="store_true", help="only list what a second host would refuse")
    options = parser.parse_args()
    if options.refusals:
        return list_refusals(options.directory, options.limit)
    if reason := machine.missing():
        parser.error(reason)
    shapes = list(islice(distinct_shapes(options.directory), options.limit))
    if not shapes:
        parser.error(f"no Compose file below {options.directory}")
    results: dict[str, Result] = {}
    if options.results and options.results.exists():
        results = json.loads(options.results.read_text())
    print(f"{len(shapes)} shapes")
    for file, result in compare([(file, shape) for file, shape in shapes if file not in results]):
        report(file, result)
        results[file] = result
        if options.results:
            options.results.write_text(json.dumps(results, indent=1))
    for placement in ("one host", "two hosts", "aborted"):
        if outcomes := [result[placement] for result in results.values() if placement in result]:
            print(f"{placement}: {outcomes.count([])} of {len(outcomes)} behave as on a bridge")
    return int(not any(results.values()) or any(any(result.values()) for result in results.values()))


def _checksum(file: str) -> int:
    return zlib.crc32(file.encode())


if __name__ == "__main__":
    sys.exit(main())
