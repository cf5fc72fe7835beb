"""The file that makes Docker fail at once while nobody answers for the driver."""

from pathlib import Path

from tulle.runtimes.docker.plugin.socket import fail_fast_file


def test_a_foreign_file_stays(tmp_path: Path) -> None:
    for name in ("tulle.json", "tulle.spec"):
        other = tmp_path / name
        other.write_text("tcp://192.0.2.1:9000")
        fail_fast_file.write("tulle", tmp_path)
        fail_fast_file.remove("tulle", tmp_path)
        assert [one.read_text() for one in tmp_path.iterdir()] == ["tcp://192.0.2.1:9000"]
        other.unlink()


def test_our_own_file_is_removed(tmp_path: Path) -> None:
    place = tmp_path / "plugins"
    fail_fast_file.write("tulle", place)
    assert "tulle up" in (place / "tulle.json").read_text()
    fail_fast_file.remove("tulle", place)
    assert not list(place.iterdir())
    fail_fast_file.remove("tulle", place)


def test_an_empty_file_is_replaced(tmp_path: Path) -> None:
    (tmp_path / "tulle.json").touch()
    fail_fast_file.write("tulle", tmp_path)
    assert fail_fast_file.exists("tulle", tmp_path)
