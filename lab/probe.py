"""Skips for what a machine cannot do. pytest accepts unittest's exception, so the lab does not need it."""

from unittest import SkipTest

from lab import machine

KERNEL_LACKS = "this kernel lacks "
CLONE_LACKS = "this clone lacks "
GUEST_ONLY = "only in a guest of scripts/test-kernels, as it "
ACCEPTED_IN_CI = (KERNEL_LACKS, CLONE_LACKS, GUEST_ONLY)
"""How the reasons of skips begin that are no failures in CI."""


def require_link_kind(kind: str, *options: str) -> None:
    """Skip the calling test when the kernel cannot make such a network device."""
    if not machine.has_link_kind(kind, *options):
        raise SkipTest(f"{KERNEL_LACKS}network devices of type {kind}")
