"""The command for a host without eBPF."""

import sys
from pathlib import Path

WITHOUT_BPF = [sys.executable, str(Path(__file__).with_name("without_bpf.py"))]
