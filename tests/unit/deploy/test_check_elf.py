"""scripts/check-elf, which every build of a package or an image runs."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

CHECK = Path(__file__).parents[3] / "scripts" / "check-elf"


@pytest.mark.gate
@pytest.mark.skipif(shutil.which("ld") is None, reason="needs binutils")
def test_libraries_must_declare_a_non_executable_stack(tmp_path: Path) -> None:
    subprocess.run(["as", "-o", "empty.o", "/dev/null"], cwd=tmp_path, check=True)
    for name, options in {"good.so": ["-znoexecstack"], "bad.so": ["-zexecstack"], "silent.so": []}.items():
        subprocess.run(["ld", "-shared", *options, "-o", name, "empty.o"], cwd=tmp_path, check=True)
    result = subprocess.run([sys.executable, CHECK, "."], cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 1
    assert "executable stack in bad.so, silent.so;" in result.stderr


@pytest.mark.skipif(shutil.which("ld.lld") is None, reason="needs clang and lld")
def test_arm64_libraries_must_load_with_large_pages(tmp_path: Path) -> None:
    link = ["clang", "--target=aarch64-linux-gnu", "-fuse-ld=lld", "-shared", "-nostdlib", "-xc", "/dev/null"]
    for name, size in {"good.so": 65536, "bad.so": 4096}.items():
        subprocess.run([*link, f"-Wl,-z,max-page-size={size}", "-o", name], cwd=tmp_path, check=True)
    result = subprocess.run([sys.executable, CHECK, "."], cwd=tmp_path, capture_output=True, text=True)
    assert "small pages are assumed in bad.so;" in result.stderr
