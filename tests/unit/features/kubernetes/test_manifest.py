"""The manifest of the DaemonSet."""

from pathlib import Path

import yaml

MANIFEST = Path(__file__).parents[4] / "packaging/kubernetes/tulle.yaml"


def test_services_set_no_variables_of_the_daemon() -> None:
    """kubelet would set TULLE_PORT=tcp://IP:PORT for a Service called tulle, which the daemon refuses."""
    (daemon_set,) = (
        found for found in yaml.safe_load_all(MANIFEST.read_text()) if found["kind"] == "DaemonSet"
    )
    assert daemon_set["spec"]["template"]["spec"].get("enableServiceLinks") is False
