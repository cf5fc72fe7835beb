"""Bugs that the random test must catch: ``scripts/stress kubernetes-faults --bug NAME --seed 1``."""

from pathlib import Path
from typing import NamedTuple

import yaml

from lab.kubernetes import ROOT

_IN_IMAGE = Path("/usr/lib/tulle/lib/python3/dist-packages/tulle")


class Bug(NamedTuple):
    """Replaces a text that occurs once in a file. The checker's message must contain ``finding``."""

    finding: str
    file: str
    old: str
    new: str


BUGS = {
    "gateway-is-not-reserved": Bug(
        "169.254.53.53", "host/firewall/pods.py", "IPv4Network(gateway.address), ", ""
    ),
    "ipv6-is-not-isolated": Bug(
        "forbidden",
        "host/firewall/kubernetes/pods_policy.py",
        '_in_set(SUBJECT[direction], f"isolated-{direction}"):',
        '_in_set(SUBJECT[direction], f"isolated-{direction}")[:1]:',
    ),
    "cached-sets-are-stale": Bug(
        "differences",
        "resources/network_policy/compiler.py",
        "selection, members ^ wrong",
        "selection, members",
    ),
}


def plant(bug: Bug, manifest: str, directory: Path) -> str:
    """The manifest with a changed module mounted over the image's, and an empty file over its bytecode."""
    source = (ROOT / "src/tulle" / bug.file).read_text()
    assert source.count(bug.old) == 1, f"the bug no longer fits {bug.file}"
    objects = list(yaml.safe_load_all(manifest))
    pod = next(found for found in objects if found["kind"] == "DaemonSet")["spec"]["template"]["spec"]
    module = _IN_IMAGE / bug.file
    bytecode = module.parent / f"__pycache__/{module.stem}.cpython-311.pyc"
    for name, target, content in (("bug", module, source.replace(bug.old, bug.new)), ("empty", bytecode, "")):
        (directory / name).write_text(content)
        pod["volumes"].append({"name": name, "hostPath": {"path": str(directory / name)}})
        pod["containers"][0]["volumeMounts"].append({"name": name, "mountPath": str(target)})
    return yaml.safe_dump_all(objects)
