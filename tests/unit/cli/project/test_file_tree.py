"""A copy by tar is exact, and the digest and the stamp notice each kind of difference."""

import os
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from tulle.cli.project import file_tree
from tulle.errors import UserError

SPARSE = 1 << 36


@pytest.fixture
def trees(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[Path, Path]:
    source, copy = tmp_path / "source", tmp_path / "copy"
    (source / "empty").mkdir(parents=True)
    copy.mkdir()
    source.chmod(0o2750)
    (source / "rows").write_text("one")
    (source / "rows").chmod(0o640)
    os.setxattr(source / "rows", "user.kind", b"table")
    (source / "hard").hardlink_to(source / "rows")
    (source / "link").symlink_to("/nowhere")
    (source / os.fsdecode(b"-odd\n\xff")).touch()
    os.mkfifo(source / "pipe")
    with (source / "sparse").open("wb") as file:
        file.seek(SPARSE)
        file.write(b"end")
    monkeypatch.chdir(source)
    with socket.socket(socket.AF_UNIX) as left_behind:
        left_behind.bind("socket")
    if os.geteuid() == 0:
        os.chown(source / "rows", 999, 70)
        os.chown(source, 999, 70)
    file_tree.unpack(str(copy), file_tree.pack(str(source)))
    return source, copy


def test_a_copy_is_exact(trees: tuple[Path, Path]) -> None:
    source, copy = trees
    before = file_tree.stamp([str(source)])
    assert file_tree.digest(str(copy)) == file_tree.digest(str(source))
    assert file_tree.stamp([str(source)]) == before
    assert os.getxattr(copy / "hard", "user.kind") == b"table"
    assert (copy / "sparse").stat().st_size > SPARSE > 1 << 20 > file_tree.size(str(copy))


def overwrite(path: Path, offset: int) -> None:
    """Only the content changes."""
    before = path.stat()
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"x")
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@pytest.mark.parametrize(
    "change",
    [
        lambda root: overwrite(root / "rows", 0),
        lambda root: overwrite(root / "sparse", SPARSE // 2),
        lambda root: (root / "rows").chmod(0o600),
        lambda root: os.removexattr(root / "rows", "user.kind"),
        lambda root: (root / "empty").rmdir(),
        lambda root: root.chmod(0o700),
    ],
)
def test_a_difference_is_noticed(trees: tuple[Path, Path], change: Callable[[Path], None]) -> None:
    source, copy = trees
    before = file_tree.stamp([str(source)])
    change(source)
    assert file_tree.digest(str(copy)) != file_tree.digest(str(source))
    assert file_tree.stamp([str(source)]) != before


def test_a_truncated_archive_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "rows").write_bytes(b"x" * 100_000)
    archive = b"".join(file_tree.pack(str(tmp_path)))
    with pytest.raises(UserError, match="Unexpected EOF"):
        file_tree.unpack(str(tmp_path), [archive[:51_200]])
