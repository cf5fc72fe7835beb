"""Which kernels without BTF get tagged arguments. A process has only one libbpf, so its replies are given."""

import pytest

from tulle.host.bpf import btf
from tulle.host.bpf.libbpf import LibBpf


@pytest.mark.parametrize(
    ("kernel", "libbpf_minor", "has_kprobes", "can_tag"),
    [((6, 6), 5, 1, False), ((6, 12), 1, 0, True), ((6, 12), 5, 1, True), ((6, 12), 5, 0, False)],
)
def test_tags_are_used_only_if_they_reach_a_kernel_that_knows_them(
    monkeypatch: pytest.MonkeyPatch,
    kernel: tuple[int, int],
    libbpf_minor: int,
    has_kprobes: int,
    can_tag: bool,
) -> None:
    replies = {"libbpf_minor_version": libbpf_minor, "libbpf_probe_bpf_prog_type": has_kprobes}
    monkeypatch.setattr(btf, "kernel_version", lambda: kernel)
    monkeypatch.setattr(LibBpf, "value", lambda _, name, *arguments: replies[name])
    assert btf.can_tag_arguments() == can_tag
