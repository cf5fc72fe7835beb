"""A comment in the first line of a password file."""

from pathlib import Path

import pytest

from tulle.cli.password_file import read_new_password, read_password, warn_of_mistakes
from tulle.errors import UserError

pytestmark = pytest.mark.gate


@pytest.mark.parametrize(
    "comment", ["# Ansible managed", "#managed", "#", "; by Puppet", "---", "// do not edit"]
)
def test_a_comment_becomes_no_new_password(tmp_path: Path, comment: str) -> None:
    file = tmp_path / "password"
    file.write_text(f"{comment}\r\nq7Zr0vK2mXe9\r\n")
    with pytest.raises(UserError, match="is a comment"):
        read_new_password(str(file))
    assert read_password(str(file)) == comment, "a cluster that has it keeps working"


def test_a_random_password_may_begin_like_a_comment(tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_text("#q7Zr0vK2mXe9\n\n")
    assert read_new_password(str(file)) == "#q7Zr0vK2mXe9"
    assert warn_of_mistakes("#q7Zr0vK2mXe9") is None
    assert "cluster rotate" in str(warn_of_mistakes("# Ansible managed"))
