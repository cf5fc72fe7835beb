"""The source defines no term of docs/dev/glossary.md again. A definition is a term in asterisks."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "tulle"

DEFINITION = re.compile(r"(?<![\w*`])\*([A-Za-z][\w\s'-]*\w)\*(?![\w*])")
SLEEVE_EXPLAINED = re.compile(r"(?:userspace|own)\s+UDP\s+transport")


def glossary_terms() -> set[str]:
    """The first column of the glossary's tables, and the terms that their explanations introduce."""
    page = (ROOT / "docs" / "dev" / "glossary.md").read_text()
    rows = re.findall(r"^\| ([^|]+) \|", page, re.MULTILINE)
    return {term.lower() for term in (*rows, *DEFINITION.findall(page))} - {"term"}


def defined_again(text: str, terms: set[str]) -> list[str]:
    defined = (" ".join(term.lower().split()) for term in DEFINITION.findall(text))
    return [term for term in defined if terms & {term, term.removesuffix("s"), term.removesuffix("es")}]


def sources() -> dict[str, str]:
    paths = (path for path in SOURCE.rglob("*") if path.suffix in {".py", ".c", ".h"})
    return {path.relative_to(SOURCE).as_posix(): path.read_text() for path in paths}


def test_definitions_are_recognized_in_the_plural_and_across_lines() -> None:
    text = "*Echoes* name a *short\n    id*, not a *lane*. def f(*links, **ring): return a*hop*b"
    assert defined_again(text, glossary_terms()) == ["echoes", "short id"]


def test_no_module_defines_a_term_of_the_glossary() -> None:
    terms = glossary_terms()
    assert {name: found for name, text in sources().items() if (found := defined_again(text, terms))} == {}


def test_only_its_package_says_what_the_sleeve_is() -> None:
    explaining = [name for name, text in sources().items() if SLEEVE_EXPLAINED.search(text)]
    assert explaining == ["datapath/sleeve/__init__.py"]
