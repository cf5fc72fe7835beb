"""The CNI files that a node needs besides tulle's own plugin and network."""

import logging
from pathlib import Path

from tulle.runtimes.engine_files import EngineFiles

log = logging.getLogger(__name__)

_IN_IMAGE = Path("/usr/share/tulle/cni")
"""``portmap`` for hostPort, and ``loopback``, which containerd 1.x calls for each pod."""
_PLUGINS, _NETWORKS = Path("/opt/cni/bin"), Path("/etc/cni/net.d")
_OURS, _OF_WEAVE = "99-tulle.conflist", "10-weave.conflist"


def prepare() -> None:
    """Add the plugins that the node lacks, and remove the network of Weave Net. Blocking."""
    files = EngineFiles(Path("/"))
    for plugin in _IN_IMAGE.glob("*"):
        if not (_PLUGINS / plugin.name).exists() and not (_PLUGINS / plugin.name).is_symlink():
            files.change(_PLUGINS / plugin.name, plugin.read_bytes(), 0o755)
    if (_NETWORKS / _OF_WEAVE).exists():
        log.info("removing %s, because tulle replaces Weave Net on this node", _NETWORKS / _OF_WEAVE)
        files.change(_NETWORKS / _OF_WEAVE, None)


def problems() -> list[str]:
    """Runtimes use the first network by name. Multus comes first on purpose, and calls the next one."""
    networks = (path for path in _NETWORKS.glob("*") if path.suffix in (".conf", ".conflist", ".json"))
    return [
        f"new pods do not use tulle, because {path} comes first; remove that file from the node"
        for path in sorted(networks)
        if path.name < _OURS and "multus" not in path.name
    ]
