"""Warnings about the file that is named with --resolv-conf."""

import os
from pathlib import Path

import pytest

from tulle.config.options import LaunchOptions
from tulle.core.dns.server import missing_servers


@pytest.mark.timeout(20)
def test_an_invalid_resolv_conf_is_reported(tmp_path: Path) -> None:
    names = ("good", "empty", "large", "directory", "pipe")
    good, empty, large, directory, pipe = (tmp_path / name for name in names)
    good.write_text("nameserver 192.0.2.1\n")
    empty.write_text("")
    large.write_text("nameserver 192.0.2.1\n")
    os.truncate(large, 1 << 40)
    directory.mkdir()
    os.mkfifo(pipe)
    said = ["", "names no DNS server", "is too large", "cannot be read", "", "is too large"]
    for file, text in zip((good, empty, large, directory, pipe, Path("/dev/zero")), said, strict=True):
        found = missing_servers(LaunchOptions(resolv_conf=str(file)))
        assert len(found) == bool(text)
        assert text in "".join(found)
