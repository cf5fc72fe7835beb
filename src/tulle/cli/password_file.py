"""Reads the cluster's password from the first line of a file, and warns of typical mistakes in it."""

from tulle.cli.session import note
from tulle.errors import UserError
from tulle.membership.weak_password import new_password, why_guessable
from tulle.text import INVISIBLE, decode

MAX_SIZE = 64 * 1024
"""The maximum size of the file in bytes. A larger file was probably specified by mistake."""

_QUOTATION_MARKS = ('""', "''", "\u201c\u201d", "\u201e\u201c", "\u2018\u2019", "\u00ab\u00bb")


def read_password(path: str) -> str:
    """The password in the file ``path``; ``-`` is standard input. Raises UserError."""
    return read_secret(path).partition("\n")[0]


def read_new_password(path: str) -> str:
    """Like ``read_password``, but stricter, for a password that no cluster uses yet.

    A password that is in use must be accepted with all its mistakes, whereas a new one can be refused.
    """
    password = new_password(_content(path), _shown(path))
    note_mistakes(password)
    return password


def _shown(path: str) -> str:
    return "standard input" if path == "-" else repr(path)


def read_secret(path: str) -> str:
    """All lines of the file ``path``. Raises UserError."""
    shown = _shown(path)
    try:
        text = decode(_content(path))
    except ValueError as error:
        raise UserError(f"cannot read {shown}: {error}") from None
    if not text.partition("\n")[0]:
        raise UserError(f"{shown} is empty" if not text else f"the first line of {shown} is empty")
    return text


def _content(path: str) -> bytes:
    shown = _shown(path)
    try:
        with open(0 if path == "-" else path, "rb", closefd=path != "-") as file:
            data = file.read(MAX_SIZE + 1)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise UserError(f"cannot read {shown}: {reason.lower()}") from None
    if len(data) > MAX_SIZE:
        raise UserError(
            f"{shown} is larger than {MAX_SIZE // 1024} KB; name the file that holds the password"
        )
    return data


def note_mistakes(password: str) -> None:
    """Print the warning of ``warn_of_mistakes``, if there is one."""
    if warning := warn_of_mistakes(password):
        note(warning)


def warn_of_mistakes(password: str) -> str | None:
    """A warning if the password contains something that may be unintended; otherwise None."""
    if reason := why_guessable(password):
        return f"note: {reason}"
    if password != password.strip():
        mistake = f"{'ends' if password == password.lstrip() else 'begins'} with a space"
    elif INVISIBLE.search(password):
        mistake = "contains an invisible character, such as a non-breaking space"
    elif len(password) > 1 and password[0] + password[-1] in _QUOTATION_MARKS:
        mistake = "has quotation marks around it"
    elif " #" in password:
        mistake = "contains ' #', as before a comment"
    else:
        return None
    return f"note: the password {mistake}, which is part of it; remove it unless the other hosts have it too"
