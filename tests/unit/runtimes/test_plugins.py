"""`podman network rm` applies, whatever tulle is doing at that moment."""

import os
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from testlib.stand_ins import UNUSED
from tulle.networks.network import Network
from tulle.runtimes import plugins
from tulle.runtimes.installed_files import InstalledFiles
from tulle.runtimes.netavark.files import NETWORKS, PodmanFiles

SHOP = Network(name="shop", subnet="10.40.1.0/24")


class Host:
    """Podman's files on a host whose cluster has the network shop."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.live = live = {SHOP.id: SHOP}
        networks = Mock(
            all=lambda: list(live.values()),
            remove=lambda network, pruned: live.pop(network.id),
            restore=lambda ident: live.update({ident: SHOP}),
            channel=SimpleNamespace(live=live, live_or_pruned={SHOP.id: SHOP}.get),
        )
        self.files, self._directory = InstalledFiles("tulle", root=root), root / NETWORKS
        monkeypatch.setattr(PodmanFiles, "calls_plugins", True)
        monkeypatch.setattr(plugins, "installed_files", lambda *_: self.files)
        monkeypatch.setattr(plugins, "Connecting", lambda *_: Mock(networks=networks))
        self.plugins = plugins.Plugins(Mock(networks=networks, records=()), UNUSED)
        self.plugins.update()
        os.utime(self._directory, (0, 0))  # so that the next change has another time

    def remove_network(self) -> None:
        (self._directory / "shop.json").unlink()


@pytest.mark.parametrize("step", ["install_plugins", "offered"])
def test_a_removal_during_an_update(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    host = Host(tmp_path, monkeypatch)

    def interrupted() -> object:
        delattr(host.files, step)
        host.remove_network()
        return getattr(host.files, step)()

    setattr(host.files, step, interrupted)
    for _ in range(4):
        host.plugins._reconcile(host.files)
    assert not host.live


def test_an_outdated_list_of_containers_does_not_restore_the_network(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Host(tmp_path, monkeypatch)
    host.plugins._has_started = True
    assert host.plugins._update_needs({"shop"})
    host.remove_network()
    host.plugins.update()
    host.plugins._update_needs({"shop"})
    assert not host.live
