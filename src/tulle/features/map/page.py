"""The files of the ``tulle map`` web page, from the directory ``web``. The page loads nothing else."""

from functools import cache
from importlib.resources import files
from pathlib import PurePath

INDEX = "index.html"

HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:;"
        " base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-cache",
}

_CONTENT_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}


@cache
def page_files() -> dict[str, tuple[str, str]]:
    """The text and the content type of each file, by name."""
    directory = files("tulle.features.map") / "web"
    texts = {file.name: file.read_text("utf-8") for file in directory.iterdir()}
    # Preload all scripts, or the browser would need a round trip for each level of imports.
    preloads = (f'<link rel="modulepreload" href="map/{name}">' for name in texts if name.endswith(".js"))
    texts[INDEX] = texts[INDEX].replace("<!-- modulepreload -->", "\n".join(preloads))
    return {name: (text, _CONTENT_TYPES[PurePath(name).suffix]) for name, text in texts.items()}
