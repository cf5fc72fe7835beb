"""docs/reverse-proxy.md: one Caddy serves the containers of all hosts, through the ports of each host."""

import re
import subprocess
from pathlib import Path

from lab import Host, Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from testlib.health import assert_healthy

ROOT = Path(__file__).resolve().parents[3]
SITE = "shop.example.org"
LIBRARIES = ("/lib", "/lib64", "/usr/lib")


def configuration(directory: Path) -> Path:
    """The file of the page. Caddy signs the certificate itself, because no authority can be reached here."""
    page = (ROOT / "docs" / "reverse-proxy.md").read_text()
    section = page.partition("## HTTPS with Caddy")[2].partition("\n## ")[0]
    (text,) = re.findall(r"^```text\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    made = directory / "Caddyfile"
    made.write_text(text.replace("reverse_proxy {", "tls internal\n\treverse_proxy {", 1))
    return made


def serve(engine: Engine, page: str) -> None:
    command = f"echo {page} >/index.html; exec httpd -f -p 8080 -h /"
    engine.docker("run", "-d", "--name", "web", "--network", "tulle", IMAGE, "sh", "-c", command)


def read(client: Host, host: Host) -> str:
    """The page of the site at one host."""
    at = f"{SITE}:443:{host.address}"
    address = f"https://{SITE}/index.html"
    return client.run("curl", "-sk", "-m", "8", "--resolve", at, address, check=False).stdout.strip()


def test_sites_follow_their_containers() -> None:
    unpack = [ROOT / "scripts" / "unpack-debian", "bookworm", "caddy", "caddy"]
    programs = subprocess.run(
        unpack, stdout=subprocess.PIPE, text=True, check=True, timeout=300
    ).stdout.strip()
    with Lab() as lab:
        one, two = joined_engines(lab, 2)
        serve(two, "first")
        binary = Path(programs, "caddy").resolve()
        mounts = {configuration(lab.directory): "/Caddyfile", binary: "/caddy"} | {
            Path(p): p for p in LIBRARIES
        }
        options = [word for place, there in mounts.items() for word in ("-v", f"{place}:{there}:ro")]
        run = ("run", "-d", "--name", "caddy", "--network", "tulle", "--label", "tulle.publish=80, 443")
        one.docker(*run, *options, IMAGE, "/caddy", "run", "--config", "/Caddyfile")
        for host in lab.hosts:
            wait_until(lambda host=host: read(one.host, host) == "first", 60, f"the site at {host}")
        two.docker("rm", "-f", "web")
        serve(one, "moved")
        for host in lab.hosts:
            wait_until(lambda host=host: read(two.host, host) == "moved", 60, f"the site at {host}")
        assert_healthy(*lab.hosts)
