"""Problems with the Secret and the kernel. The clock is virtual."""

import asyncio
import errno
from base64 import b64encode
from typing import Any
from unittest.mock import Mock

import pytest
from virtual_clock import VirtualLoop

from features.feature_rig import FeatureRig
from features.kubernetes.fake_api import FakeApi
from testlib.problem_codes import provoked_alone
from testlib.stand_ins import UNUSED
from tulle.features.kubernetes import password, policies
from tulle.features.kubernetes.peer_addresses import PeerAddresses
from tulle.host.firewall.kubernetes.pods_policy import KernelSupport
from tulle.problems import Code
from tulle.resources.kubernetes import KeyValues, VersionedMetadata


def test_a_secret_that_is_missing_or_has_another_password(rig: FeatureRig) -> None:
    rig.add_host(2)  # a node without peers restarts with the new password instead

    async def scenario() -> None:
        api: Any = FakeApi()
        rig.node.members.commands.rotate(b"ours")
        secret = password.PasswordSecret(rig.core, api)
        watching = asyncio.create_task(secret.watch.run())
        await asyncio.sleep(1)
        assert "is missing" in provoked_alone(Code.KUBE_MANIFEST_INCOMPLETE, secret.problems())
        data = {"password": b64encode(b"theirs").decode()}
        api.put(api.own("secrets"), KeyValues(metadata=VersionedMetadata(name=password.NAME), data=data))
        await asyncio.sleep(1)
        await secret.check.finish()
        assert "cannot join" in provoked_alone(Code.KUBE_PASSWORD_MISMATCH, secret.problems())
        watching.cancel()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(scenario())


async def test_policies_that_the_kernel_rejects(monkeypatch: pytest.MonkeyPatch) -> None:
    tables = Mock(**{"write.side_effect": OSError(errno.EOPNOTSUPP, "not supported")})
    monkeypatch.setattr(policies, "PolicyTables", lambda *_: tables)
    enforcer = policies.Policies(UNUSED, "n1", dict, "tulle", KernelSupport(), ())
    enforcer.set_peers(PeerAddresses())
    for watch in enforcer.watches:
        watch.is_complete = True
    with pytest.raises(OSError, match="not supported"):
        await enforcer.reconcile()
    assert "(not supported)" in provoked_alone(Code.KUBE_POLICY_UNENFORCED, enforcer.problems())
