"""The QR code of a client's configuration."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tulle.cli.commands.clients import configuration, qr_code

HALVES = {"█": "11", "▀": "10", "▄": "01", "\xa0": "00"}
"""The upper and the lower half of each character; 1 is black."""
SCALE = 4


@pytest.mark.skipif(shutil.which("zbarimg") is None, reason="there is no zbarimg (apt install zbar-tools)")
def test_a_scanner_reads_the_configuration_from_the_terminal(tmp_path: Path) -> None:
    new = {"address": "10.32.0.7", "subnet": "10.32.0.0/12", "dns": "10.32.0.0", "domain": "a.b", "mtu": 1376}
    text = configuration(
        new, {"public_key": "A" * 43 + "=", "endpoint": "[2001:db8::7]:6783"}, bytes(range(32))
    )
    lines = re.findall(r"\x1b\[30;107m(.*)\x1b\[0m", qr_code(text))
    assert len(lines[0]) <= 80
    rows = ["".join(HALVES[one][half] * SCALE for one in line) for line in lines for half in (0, 1)]
    picture = tmp_path / "code.pbm"
    picture.write_text(
        f"P1 {len(rows[0])} {len(rows) * SCALE}\n" + "".join(f"{row}\n" * SCALE for row in rows)
    )
    scanned = subprocess.run(["zbarimg", "--nodbus", "-q", "--raw", picture], capture_output=True, text=True)
    assert scanned.stdout == f"{text}\n"
