"""tulle as the network of Kubernetes: pod-to-pod ``speed`` on a real cluster, and the cost of ``policies``.

It builds the image, and takes the executables of Kubernetes from where ``make test-kubernetes`` does.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
MAX_CHANGE_MS = 50
CHANGES = "pod on another node", "pod on this node"


def run() -> dict[str, Any]:
    """The figures of both parts, and a line for each goal."""
    from bench.kubernetes import speed  # the processes of ``policies`` must not load the lab

    programs = subprocess.check_output([ROOT / "scripts/kubernetes-programs"], text=True).strip()
    os.environ["PATH"] = f"{programs}:{os.environ['PATH']}"
    subprocess.run([ROOT / "scripts/build-image"], check=True)
    ratios, steps = speed.run(), _policies()
    lines = [
        (
            f"pod to pod against a flannel-style VXLAN, per CPU time: {name}",
            f"{ratio:.2f}",
            "at least 1",
            ratio >= 1,
        )
        for name, ratio in ratios.items()
    ]
    for step in CHANGES:
        slowest = steps[step]["max"]
        what = f"5,000 pods and 500 policies, slowest change of a {step}, ms"
        lines.append((what, f"{slowest:.0f}", f"under {MAX_CHANGE_MS}", slowest < MAX_CHANGE_MS))
    return {"speed": ratios, "policies": steps, "lines": lines}


def rivals() -> dict[str, str]:
    said = subprocess.check_output(["kube-proxy", "--version"], text=True)
    return {"kube-proxy": said.split()[-1].removeprefix("v")}


def _policies() -> dict[str, dict[str, float]]:
    script = f"ip link set lo up && exec {sys.executable} -m bench.kubernetes.policies"
    return json.loads(subprocess.check_output(["unshare", "--net", "sh", "-c", script], cwd=ROOT))
