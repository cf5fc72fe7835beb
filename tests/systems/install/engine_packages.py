"""The packages and settings with which engines run on the lab's systems."""

from systems.install.two_hosts import SSH

ENGINES = {
    "docker": ("docker.io", "iptables", "ca-certificates"),
    "podman": ("podman", "dbus", "openssl"),
}
IN_THE_LAB = {
    "docker": """
mkdir -p /etc/docker
cat >/etc/docker/daemon.json <<END
{"runtimes": {"lab": {"path": "/usr/local/bin/runc-lab"}}, "default-runtime": "lab"}
END
cat >/usr/local/bin/runc-lab <<'END'
#!/bin/sh
for word; do
  case $last in
    --bundle) sed -i 's/"CAP_SYS_RESOURCE",//g' "$word/config.json" ;;
    --process) sed -i 's/"CAP_SYS_RESOURCE",//g' "$word" ;;
  esac
  last=$word
done
exec runc "$@"
END
chmod +x /usr/local/bin/runc-lab
systemctl restart docker
""",
    "podman": """
cat >/etc/containers/storage.conf <<END
[storage]
driver = "vfs"
runroot = "/run/containers/storage"
graphroot = "/var/lib/containers/storage"
END
cat >/etc/containers/containers.conf <<END
[containers]
pids_limit = 0
END
""",
}
"""What its machines lack: overlays in overlays, limits for processes, and the right to raise limits."""
PACKAGES = (*SSH, *ENGINES["docker"], "docker-cli", "docker-compose", "systemd-sysv", "dbus")
