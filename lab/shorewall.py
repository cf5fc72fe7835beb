"""The real Shorewall on a host of the lab, with its one-interface example and its manual's Docker zone."""

import os
import re
import shutil
import subprocess
from pathlib import Path

from lab.engines import EngineHost

_UNPACK = Path(__file__).resolve().parents[1] / "scripts/unpack-debian"


def start_shorewall(host: EngineHost) -> None:
    """All its files are in the host's directory."""
    command = [str(_UNPACK), "bookworm", "shorewall", "shorewall/bookworm", "shorewall-core/bookworm"]
    root, place = (
        Path(subprocess.check_output(command, text=True).strip()).parent,
        host.directory / "shorewall",
    )
    shared = root / "usr/share/shorewall"
    shutil.copytree(root / "usr/share/doc/shorewall/examples/one-interface", place)
    shutil.copy(shared / "shorewallrc", place)
    _set(place / "shorewallrc", PREFIX=root / "usr", CONFDIR=host.directory, VARLIB=place)
    _set(place / "shorewall.conf", STARTUP_ENABLED="Yes", DOCKER="Yes", STARTUP_LOG="", SUBSYSLOCK="")
    _set(place / "shorewall.conf", IP_FORWARDING="Keep", CONFIG_PATH=f"{place}:{shared}")
    place.joinpath("helpers").touch()  # so that it loads no kernel modules
    for name, line in (("zones", "dock ipv4"), ("interfaces", "dock docker0 bridge")):
        with place.joinpath(name).open("a") as file:
            print(line, file=file)
    policy = place / "policy"
    policy.write_text(f"dock $FW REJECT\ndock all ACCEPT\n{policy.read_text()}")
    place.joinpath("params").unlink()
    options = f"--shorewallrc={place}/shorewallrc", f"--config_path={place}:{shared}", f"--directory={place}"
    environment = {**os.environ, "PERL5LIB": str(shared)}
    host.run("perl", shared / "compiler.pl", *options, place / "firewall", env=environment, timeout=180)
    host.run("sh", place / "firewall", "start", timeout=180)


def _set(file: Path, **settings: object) -> None:
    for name, value in settings.items():
        file.write_text(re.sub(f"(?m)^{name}=.*", f"{name}={value}", file.read_text()))
