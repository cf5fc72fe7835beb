"""A MkDocs hook that adds the changelog, the security policy and the license to the site.

They are outside of ``docs``, and their links are written for the repository. So this adjusts both directions.
"""

import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

_PAGES = "CHANGELOG.md", "SECURITY.md"
_LINK_TO_PAGE = re.compile(rf"\]\(\.\./((?:\.\./)*(?:{'|'.join(map(re.escape, _PAGES))}))")


def on_files(files: Files, config: MkDocsConfig) -> None:
    root = Path(config.docs_dir).parent
    texts = {name: (root / name).read_text().replace("](docs/", "](") for name in _PAGES}
    texts["LICENSE.md"] = f"# License\n\n```text\n{(root / 'LICENSE').read_text()}```\n"
    for name, text in texts.items():
        files.append(File.generated(config, name, content=text))


def on_page_markdown(markdown: str, **_: object) -> str:
    return _LINK_TO_PAGE.sub(r"](\1", markdown)
