"""The census runs rarely, so a moved module would leave its list outdated until the next release."""

from itertools import chain, takewhile
from pathlib import Path

import pytest

import tulle
from stress.census.bounded_tables import BOUNDED, BOUNDED_PER_HOST

PATTERNS = sorted(name for name in chain(*BOUNDED.values(), *BOUNDED_PER_HOST.values()) if "." in name)


@pytest.mark.parametrize("pattern", PATTERNS)
def test_the_module_of_a_bounded_table_exists(pattern: str) -> None:
    path = Path(tulle.__file__).parent.joinpath(*takewhile(str.islower, pattern.split(".")))
    assert path.is_dir() or path.with_suffix(".py").is_file()
