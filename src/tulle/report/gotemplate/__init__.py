"""A subset of Go's template language, for ``tulle report -f '{{.Router.Name}}'``.

It has fields, variables, ``range``, ``if``, ``with``, ``else``, pipelines, trim marks, comments, and the
functions in ``functions.py``. It has no user-defined templates, loop control or methods. CPU time and output
are limited, because templates come from users.

``lexer`` splits a template into tokens, ``parser`` builds the tree of ``nodes``, and ``render`` executes it.
"""

from typing import Any

from tulle.report.gotemplate.errors import TemplateError
from tulle.report.gotemplate.parser import parse
from tulle.report.gotemplate.render import Renderer

__all__ = ["TemplateError", "render"]


def render(template: str, data: Any) -> str:
    """Execute a template with data of dicts, lists and plain values. Raises TemplateError."""
    return Renderer(data).render(parse(template))
