"""Recognizes text that was taken for the password by mistake, and that others can guess: a comment in the
first line of a file, or a reference such as ``${NAME}`` that no shell has expanded.
"""

import re

from tulle.errors import UserError
from tulle.text import decode, is_unexpanded

COMMENT_AS_PASSWORD = (
    "the password looks like a comment from the first line of a file, so anybody who knows that comment can"
    " join; `tulle cluster rotate` gives all hosts a random password"
)

REFERENCE_AS_PASSWORD = (
    "the password is a reference such as ${NAME} that no shell has expanded, so anybody who knows that text"
    " can join; `tulle cluster rotate` gives all hosts a random password"
)

_COMMENT = re.compile(r"\s*(#|;|//|---)(\W*\Z|.*\s\S)")
"""A comment marker, and then either no word at all ("####") or a word after a space ("# the password").
"#k3Xq" does not match.
"""


def is_comment(line: str) -> bool:
    """Whether a line reads like a comment or a YAML header. A random password may begin with # too."""
    return _COMMENT.match(line) is not None


def why_guessable(password: str) -> str:
    """The warning if a password in use looks like a comment or a reference; otherwise ""."""
    if is_comment(password):
        return COMMENT_AS_PASSWORD
    return REFERENCE_AS_PASSWORD if is_unexpanded(password) else ""


def new_password(data: bytes, origin: str) -> str:
    """Read a new password from the first line of ``data``. Raises UserError if it is empty or guessable.

    ``origin`` names the file or Kubernetes Secret, for messages. Do not use this for a password that a
    cluster already has, whose bytes must stay as they are.
    """
    try:
        password, _, rest = decode(data).partition("\n")
    except ValueError as error:
        raise UserError(f"cannot read {origin}: {error}") from None
    if not password:
        raise UserError(f"the first line of {origin} is empty" if rest else f"{origin} is empty")
    # A line such as "#k3Xq" is a password if it stands alone, but a comment if more text follows.
    if is_comment(password) or (password.lstrip().startswith(("#", ";")) and rest.strip()):
        raise UserError(
            f"the first line of {origin} is a comment, which would become the password; remove it"
        )
    refuse_reference(password, origin)
    return password


def refuse_reference(password: str, origin: str) -> None:
    """Raise UserError if a new password is a reference to a variable or a command."""
    if is_unexpanded(password):
        raise UserError(
            f"{origin} has a reference such as ${{NAME}} or $(COMMAND), which nothing expands, so that text"
            " would become the password; write the password itself. To join a cluster that already uses that"
            " text, use a join token"
        )
