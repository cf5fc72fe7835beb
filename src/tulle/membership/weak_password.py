"""Recognizes a comment that was taken for the password, because it was the first line of a file."""

import re

COMMENT_AS_PASSWORD = (
    "the password looks like a comment from the first line of a file, so anybody who knows that comment can"
    " join; `tulle cluster rotate` gives all hosts a random password"
)

_COMMENT = re.compile(r"\s*(#|;|//|---)(\W*\Z|.*\s\S)")


def is_comment(line: str) -> bool:
    """Whether a line reads like a comment or a YAML header. A random password may begin with # too."""
    return _COMMENT.match(line) is not None
