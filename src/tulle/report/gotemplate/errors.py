"""The error of the template interpreter."""

from tulle.errors import UserError


class TemplateError(UserError):
    """The template cannot be parsed or executed. The text is one line, with the place and the reason."""

    def __init__(self, text: str, line: int | None = None) -> None:
        where = f" line {line}" if line is not None else ""
        super().__init__(f"template{where}: {text}", 400)
