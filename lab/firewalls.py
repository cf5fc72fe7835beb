"""ufw, firewalld, fail2ban and systemd-networkd on hosts of the lab, with their default rules.

The tools are the real ones, from the directory that ``scripts/unpack-firewalls`` prints. Each host has its
own configuration, and the machine's is not changed.
"""

import os
import shutil
import subprocess
from pathlib import Path

from lab.engines import EngineHost
from lab.wait import wait_until

PYTHON = "/usr/bin/python3"
"""Debian's, for which the modules of these programs are."""

_SCRIPTS = Path(__file__).resolve().parents[1] / "scripts"
_MODULES = "usr/lib/python3/dist-packages"
_BUS = """<busconfig><type>system</type><listen>unix:path={socket}</listen><auth>EXTERNAL</auth>
<policy context="default"><allow user="*"/><allow own="*"/><allow send_destination="*"/>
<allow receive_sender="*"/></policy></busconfig>
"""
_NETWORK = "[Match]\nName=spare\n[Network]\nAddress=198.51.100.1/24\n"


def unpack() -> Path:
    """The directory with the executables."""
    script = _SCRIPTS / "unpack-firewalls"
    return Path(subprocess.run([script], stdout=subprocess.PIPE, text=True, check=True).stdout.strip())


def unpack_firewalld_2() -> Path:
    """The directory with Debian 13's firewalld, and the libraries that it needs to protect its table."""
    libraries = "libnftables1", "libnftnl11", "libxtables12", "libc6"
    packages = (
        f"{name}/trixie" for name in ("firewalld", "python3-firewall", "python3-nftables", *libraries)
    )
    command = [str(_SCRIPTS / "unpack-debian"), "trixie", "firewalld", *packages]
    return Path(subprocess.check_output(command, text=True).strip()).parent


def start_ufw(host: EngineHost, programs: Path) -> None:
    """Enable ufw: it drops incoming and forwarded packets."""
    place = host.directory / "ufw"
    shutil.copytree(programs, place, symlinks=True)
    rules = place / "usr/share/ufw"
    for file in [*rules.glob("iptables/*.rules"), rules / "ufw.conf"]:
        shutil.copy(file, place / "etc/ufw")
    said = ufw(host, "--force", "enable")
    assert "Firewall is active" in said, said


def ufw(host: EngineHost, *arguments: str) -> str:
    """Run the command on a host where ``start_ufw`` has installed it."""
    place = host.directory / "ufw"
    command = PYTHON, place / "usr/sbin/ufw", f"--rootdir={place}", f"--datadir={place}"
    return host.run(*command, *arguments, env=_environment(place)).stdout


def bus_of(host: EngineHost) -> dict[str, str]:
    """The environment variable for the message bus of ``start_firewalld``."""
    return {"DBUS_SYSTEM_BUS_ADDRESS": f"unix:path={host.directory}/firewalld/bus"}


def firewall_cmd(host: EngineHost, programs: Path, *arguments: str) -> str:
    """Run the command for the firewalld of ``start_firewalld``."""
    return host.run(
        PYTHON, programs / "usr/bin/firewall-cmd", *arguments, env=_environment(programs) | bus_of(host)
    ).stdout


def start_firewalld(host: EngineHost, programs: Path, version_2: Path | None = None) -> None:
    """Start firewalld with a message bus of its own: it rejects incoming and forwarded packets.

    ``version_2``: the result of ``unpack_firewalld_2``, to run that version.
    """
    place = host.directory / "firewalld"
    place.mkdir()
    bus = place / "bus"
    place.joinpath("bus.conf").write_text(_BUS.format(socket=bus))
    host.start("dbus-daemon", f"--config-file={place}/bus.conf", "--nofork")
    wait_until(bus.exists, what="the message bus")
    environment = _environment(programs) | bus_of(host)
    python = [PYTHON]
    if version_2 is not None:
        loader = next(version_2.glob("usr/lib/*/ld-linux-*"))
        python = [str(loader), "--library-path", f"{loader.parent}:{environment['LD_LIBRARY_PATH']}", PYTHON]
        environment["PYTHONPATH"] = f"{version_2 / _MODULES}:{programs / _MODULES}"
        programs = version_2
    defaults = programs / "usr/lib/firewalld"
    options = ("--nofork", "--nopid", f"--system-config={place}", f"--default-config={defaults}")
    log = f"--log-file={place}/log"
    host.start(*python, programs / "usr/sbin/firewalld", *options, log, env=environment)
    wait_until(lambda: "reject with" in host.run("nft", "list", "ruleset").stdout, 90, "firewalld's rules")


def start_fail2ban(host: EngineHost, programs: Path, jail: str) -> Path:
    """Start fail2ban with one jail that has these settings. Returns a log: a line "evil ADDRESS" bans."""
    place = host.directory / "fail2ban"
    shutil.copytree(programs / "etc/fail2ban", place, ignore=shutil.ignore_patterns("jail.d"))
    watched, log = place / "watched.log", place / "log"
    watched.touch()
    place.joinpath("fail2ban.local").write_text(
        f"[Definition]\nlogtarget = {log}\nsocket = {place}/socket\npidfile = {place}/pid\ndbfile = None\n"
    )
    place.joinpath("jail.local").write_text(
        f"[web]\nenabled = true\nbackend = polling\nlogpath = {watched}\nfilter =\nmaxretry = 1\n"
        f"failregex = ^evil <ADDR>$\ndatepattern = {{NONE}}\n{jail}\n"
    )
    server = programs / "usr/bin/fail2ban-server"
    host.start(PYTHON, server, "-c", place, "-f", "start", env=_environment(programs))
    wait_until(lambda: log.exists() and "Jail 'web' started" in log.read_text(), 90, "fail2ban's jail")
    return watched


def start_networkd(host: EngineHost) -> None:
    """Start systemd-networkd, which configures an interface and removes what others have configured there."""
    place = host.directory / "networkd"
    place.joinpath("network").mkdir(parents=True)
    place.joinpath("network/10-spare.network").write_text(_NETWORK)
    host.ip("link add spare type veth peer name spare-end", "link set spare-end up")
    script = f"""set -e
        mount --bind {place} /run/systemd
        install -d -o systemd-network -g systemd-network /run/systemd/netif
        mount -t sysfs -o ro sysfs /sys  # else it waits for udev
        exec /lib/systemd/systemd-networkd"""
    host.start("unshare", "--mount", "sh", "-c", script)
    wait_until(lambda: "198.51.100.1" in host.run("ip", "addr").stdout, 90, "systemd-networkd's address")


def _environment(programs: Path) -> dict[str, str]:
    libraries = next(programs.glob("usr/lib/*-linux-gnu"))
    return {
        **os.environ,
        "PYTHONPATH": str(programs / _MODULES),
        "LD_LIBRARY_PATH": str(libraries),
        "GI_TYPELIB_PATH": str(libraries / "girepository-1.0"),
    }
