"""The manual's Ansible playbook and cloud-init file with the real tools, and ``join`` after a revocation."""

import hashlib
import json
import re
import sys
from collections.abc import Mapping
from functools import partial
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.debian import REPOSITORY, Debian
from lab.namespace import run
from systems.install.rpm_host import switch_script, switch_to_rpm
from systems.install.two_hosts import PING, SSH, can_log_in, connect_containers
from testlib.health import assert_healthy

EXAMPLES = REPOSITORY / "docs" / "examples"
PACKAGES = (*SSH, "ansible-core", "cloud-init", "python3-apt", "dnf", "rpm", "curl")
"""The same on all machines, so that they share one root file system."""
SEED = "/var/lib/cloud/seed/nocloud"
CLAIM_ROCKY = """
rm /etc/debian_version /etc/os-release /usr/lib/os-release
echo 'Rocky Linux release 9.4' >/etc/redhat-release
printf 'ID=rocky\\nVERSION_ID=9.4\\n' >/etc/os-release
"""
OFFLINE = {
    # Any other data source would look for a metadata server.
    "/etc/cloud/cloud.cfg.d/99-lab.cfg": "datasource_list: [NoCloud]\nnetwork: {config: disabled}\n",
    "/etc/apt/sources.list": "",
}


def boot(lab: Lab, files: Mapping[str, str]) -> Debian:
    machine = Debian(lab, "trixie", packages=PACKAGES, files={**OFFLINE, **files})
    assert machine.sh("ip -4 route show default; ip -6 route show default").stdout == ""
    return machine


@pytest.fixture(params=["deb", "rpm"])
def package(request: pytest.FixtureRequest, debian_packages: tuple[Path, Path], tmp_path: Path) -> Path:
    if request.param == "deb":
        return debian_packages[0]
    built = run([sys.executable, REPOSITORY / "scripts/build-rpm", debian_packages[0], tmp_path])
    return Path(built.stdout.strip())


@pytest.mark.timeout(1800)
def test_ansible_builds_a_cluster_and_cloud_init_adds_a_host(lab: Lab, package: Path) -> None:
    one, two = (boot(lab, {"/etc/cloud/cloud-init.disabled": ""}) for _ in range(2))
    if package.suffix == ".rpm":
        for machine in (one, two):  # Ansible chooses its dnf module by the distribution
            switch_to_rpm(machine).sh(CLAIM_ROCKY)
    can_log_in(one, one, two)
    playbook = f"ansible-playbook -e package={one.put(package)} {one.put(EXAMPLES / 'playbook.yaml')}"

    def play(*inventory: Debian) -> list[int]:
        """The number of changes on each host."""
        hosts = ",".join(machine.address for machine in inventory)
        said = one.sh(f"LC_ALL=C.UTF-8 {playbook} -v -i {hosts} </dev/null", timeout=900).stdout
        password = one.sh("cat /var/lib/tulle/password").stdout.strip()
        assert password not in said + two.sh("journalctl").stdout
        return [int(number) for number in re.findall(r"ok=\d+ +changed=(\d+)", said)]

    assert play(one, two) == [5, 4]
    connect_containers(one, two, transport="sleeve|wireguard")
    assert two.sh("tulle report -f '{{.IPAM.Range}}'").stdout.strip() == "10.200.0.0/16"
    daemons = [machine.sh("systemctl show -p MainPID tulle").stdout for machine in (one, two)]
    assert play(one, two) == [0, 0]
    one.sh("tulle cluster rotate")
    assert play(two, one) == [0, 0]
    assert [machine.sh("systemctl show -p MainPID tulle").stdout for machine in (one, two)] == daemons

    new = check_cloud_init(lab, one, package)
    assert_healthy(one, two, new)
    lost_id = two.sh("tulle report -f '{{.Router.Name}}'").stdout.strip()
    check_lost_state(two)
    assert play(one, two) == [0, 1]
    assert two.sh("tulle report -f '{{.Router.Encryption}}'").stdout.strip() == "true"
    one.sh(f"tulle host rm --force {lost_id}")
    assert_healthy(one, two, new)


@pytest.mark.timeout(900)
def test_join_admits_expelled_hosts_again(lab: Lab, debian_packages: tuple[Path, Path]) -> None:
    first, revoked, *expelled = machines = [Debian(lab, "bookworm") for _ in range(4)]
    for machine in machines:
        machine.sh(f"dpkg -i {machine.put(debian_packages[0])}")
    first.sh("tulle init")
    revoked.sh(first.sh("tulle host invite").stdout)
    for machine in expelled:
        machine.sh(revoked.sh("tulle host invite").stdout)
    connect_containers(*expelled, transport="sleeve|wireguard")
    old_password = first.sh("cat /var/lib/tulle/password").stdout.strip()
    names = [machine.host.short for machine in expelled]
    assert json.loads(first.sh(f"tulle host revoke --json {revoked.host.short}").stdout)["excluded"] == names
    refused = f"tulle status connections | grep '{first.address}:.* failed .*password'"
    for machine in expelled:
        wait_until(partial(machine.sh, refused), 60, "it is refused")

    by_token, by_password = expelled
    with_password = f"tulle join --if-needed --password-file - {first.address}"
    settings = by_password.sh("cat /etc/default/tulle").stdout
    failed = by_password.sh(f"echo {old_password} | {with_password}", check=False)
    assert "nothing has changed" in failed.stderr
    assert by_password.sh("cat /etc/default/tulle").stdout == settings

    password = first.sh("cat /var/lib/tulle/password").stdout.strip()
    by_password.sh(f"echo {password} | {with_password}")
    by_token.sh(first.sh("tulle host invite").stdout)
    for machine in expelled:
        settings = machine.sh("systemctl restart tulle; cat /etc/default/tulle").stdout
        assert password not in settings
        assert "tulle1" not in settings
    wait_until(lambda: first.sh("tulle status | grep '^3 hosts connected'"), 60, "both are back")
    wait_until(lambda: by_password.sh(f"{PING} -c 1 -W 1 web"), 60, "their containers are still attached")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_cloud_init_adds_an_ephemeral_host_and_a_shutdown_removes_it(
    lab: Lab, debian_packages: tuple[Path, Path]
) -> None:
    package, member = debian_packages[0], boot(lab, {"/etc/cloud/cloud-init.disabled": ""})
    member.sh(f"dpkg -i {member.put(package)} && tulle init --mtu 1300")
    token = json.loads(member.sh("tulle host invite --reusable --ephemeral --json").stdout)["invitation"]
    example = (EXAMPLES / "cloud-init-ephemeral.yaml").read_text()
    new = boot_with(
        lab, member, package, example.replace("TOKEN", token).replace("192.0.2.1", member.address)
    )
    assert new.sh("systemctl restart tulle; tulle report -f '{{.MTU}}'").stdout.strip() == "1300"
    connect_containers(member, new, transport="sleeve|wireguard")
    assert "ephemeral" in member.sh("tulle status members").stdout
    assert_healthy(member, new)
    new.sh("systemctl start --no-block poweroff.target", check=False)
    wait_until(
        lambda: len(json.loads(member.sh("tulle report").stdout)["Members"]) == 1, 120, "it is removed"
    )
    assert_healthy(member)


def boot_with(lab: Lab, member: Debian, package: Path, example: str) -> Debian:
    """A machine whose user data is this example, and which gets the package from ``member``."""
    url = f"http://{member.address}:8000/{package.name}"
    member.sh("systemd-run python3 -m http.server --directory /mnt 8000")
    wait_until(lambda: member.sh("ss -Htln sport = 8000").stdout, 60, "the web server listens")
    user_data = example.replace("PACKAGE_URL", url).replace(
        "CHECKSUM", hashlib.sha256(package.read_bytes()).hexdigest()
    )
    if package.suffix == ".rpm":
        # Not earlier, because Debian's cloud-init configures apt.
        user_data = user_data.replace("runcmd:\n", f"runcmd:\n  - {json.dumps(switch_script())}\n")
    new = boot(lab, {f"{SEED}/user-data": user_data, f"{SEED}/meta-data": "instance-id: new\n"})
    status = json.loads(new.sh("cloud-init status --wait --format json", check=False).stdout)
    log = new.sh("cat /var/log/cloud-init-output.log").stdout
    assert (status["status"], status["datasource"], status["errors"]) == ("done", "nocloud", []), log
    new.sh("cloud-init schema --system")
    assert new.sh("systemctl is-enabled tulle").stdout == "enabled\n"
    assert "tulle1" not in log + new.sh("cat /etc/default/tulle; journalctl -u tulle").stdout
    return new


def check_cloud_init(lab: Lab, member: Debian, package: Path) -> Debian:
    join = member.sh("tulle host invite --reusable --hours 720").stdout.strip()
    example = (EXAMPLES / "cloud-init.yaml").read_text()
    new = boot_with(lab, member, package, example.replace("tulle join --invitation TOKEN 192.0.2.1", join))
    wait_until(lambda: new.sh("tulle status | grep '^3 hosts connected'"), 60, "it is in the cluster")
    (token,) = json.loads(member.sh("tulle token ls --json").stdout)["tokens"]
    assert token["hosts"] == [new.host.short]
    return new


def check_lost_state(machine: Debian) -> None:
    machine.sh("systemctl stop tulle; rm -r /var/lib/tulle")
    assert machine.sh("systemctl start tulle", check=False).returncode != 0
    assert machine.sh("ss -Htln sport = 6783").stdout == ""
    assert "belongs to an encrypted cluster" in machine.sh("tulle logs").stdout
    assert "belongs to an encrypted cluster" in machine.sh("tulle init --if-needed", check=False).stderr
