"""The benchmarks of docs/measurements.md. ``make bench`` runs them, and ``parts.py`` lists them."""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

sys.path.insert(0, str(ROOT / "tests"))  # for the helpers that some parts share with the tests
