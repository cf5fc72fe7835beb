"""The kernel's deadline is never later than the lease, however long the machine is suspended."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from core.node.runner_rig import FakeKernel

from tulle.core.node.runner import NodeRunner
from tulle.features.membership.ephemeral import fence
from tulle.host.bpf.layout import FENCE_CLOSED, NO_FENCE
from tulle.host.vxlan.device import KernelPath
from tulle.node.node_events import Fence


def test_a_grant_that_is_read_after_a_suspend_counts_from_before_it(monkeypatch: pytest.MonkeyPatch) -> None:
    path, runner, holder = (
        Mock(KernelPath, fence=NO_FENCE),
        Mock(NodeRunner),
        Mock(fence=Fence(130.0)),
    )
    path.set_fence = lambda deadline: setattr(path, "fence", deadline)
    monkeypatch.setattr(fence, "suspended_seconds", lambda: 5.0)
    kernel_fence = fence.KernelFence(SimpleNamespace(path=path, reannouncer=FakeKernel()), runner, holder)
    _, handle = runner.subscribe.call_args.args
    handle(holder.fence)
    assert path.fence == FENCE_CLOSED, "the containers are not known yet"
    kernel_fence.start()
    assert path.fence == 135 * 10**9

    monkeypatch.setattr(fence, "suspended_seconds", lambda: 1005.0)
    handle(Fence(140.0))
    assert path.fence == 145 * 10**9
    kernel_fence.check_clock()
    holder.shorten.assert_called_once_with(1000.0)
