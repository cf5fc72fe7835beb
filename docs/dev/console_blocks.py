"""A MkDocs hook that makes the copy button of a ``console`` block copy only commands, for one host.

The theme copies a block's whole text, with prompts and output, unless the block has the attribute
``data-copy``. A block with several prompts, such as ``root@h1#`` and ``root@h2#``, is split at each change.
"""

import html
import re
from dataclasses import dataclass, field

from mkdocs.config.defaults import MkDocsConfig

_PROMPT = re.compile(r"(root@\w+#|\$) ")


@dataclass
class _Session:
    """Consecutive commands on one host. ``lines`` are HTML, and include the output."""

    prompt: str
    commands: list[str] = field(default_factory=list)
    lines: list[str] = field(default_factory=list)


def on_config(config: MkDocsConfig) -> None:
    fence = {"name": "console", "class": "highlight", "format": _render}
    config.mdx_configs["pymdownx.superfences"] = {"custom_fences": [fence]}


def _render(source: str, *_arguments: object, **_options: object) -> str:
    return "".join(
        f'<div class="highlight"><pre><code data-copy="{_attribute(session.commands)}">'
        + "\n".join(session.lines)
        + "</code></pre></div>"
        for session in _sessions(source)
    )


def _attribute(commands: list[str]) -> str:
    return "&#10;".join(map(html.escape, commands))


def _sessions(source: str) -> list[_Session]:
    """The classes ``gp`` and ``go`` are Pygments' classes for prompts and output."""
    sessions: list[_Session] = []
    is_continued = False
    for line in source.splitlines():
        prompt = _PROMPT.match(line)
        if not sessions or (prompt and prompt[0] != sessions[-1].prompt):
            sessions.append(_Session(prompt[0] if prompt else ""))
        session = sessions[-1]
        if prompt or is_continued:
            shown_prompt, command = (prompt[0], line[prompt.end() :]) if prompt else ("", line)
            session.commands.append(command)
            session.lines.append(f'<span class="gp">{shown_prompt}</span>{html.escape(command)}')
            is_continued = command.endswith("\\")
        else:
            session.lines.append(f'<span class="go">{html.escape(line)}</span>')
    return sessions
