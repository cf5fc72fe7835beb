"""A MkDocs hook that keeps the addresses of pages that have moved.

It writes a small page at each old address, as ``extra.redirects`` in mkdocs.yml lists them. A redirect to a
missing page or section fails the build.
"""

import html
import posixpath
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError

_PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>Moved</title>
<meta name="robots" content="noindex">
<meta http-equiv="refresh" content="0; url={url}">
<p>This page has <a href="{url}">moved</a>.</p>
</html>
"""


def on_post_build(config: MkDocsConfig) -> None:
    site = Path(config.site_dir)
    for old, new in config.extra["redirects"].items():
        page, separator, anchor = new.partition("#")
        target, redirect = site / page / "index.html", site / old / "index.html"
        if not target.exists() or (anchor and f'id="{anchor}"' not in target.read_text()):
            raise PluginError(f"{old} redirects to {new}, which does not exist")
        if Path(config.docs_dir, f"{old}.md").exists():
            raise PluginError(f"{old} is a page, and cannot also redirect")
        url = f"{posixpath.relpath(page, old)}/{separator}{anchor}"
        redirect.parent.mkdir(parents=True, exist_ok=True)
        redirect.write_text(_PAGE.format(url=html.escape(url)))
