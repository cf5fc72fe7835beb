#cloud-config
# User data for Debian and Ubuntu: the machine installs tulle, and joins a cluster at its first boot.
# `cloud-init status` reports a failure, and /var/log/cloud-init-output.log has the reason.
runcmd:
  - set -e
  # The package on a web server of yours, and its checksum.
  - /usr/lib/apt/apt-helper download-file PACKAGE_URL /var/cache/tulle.deb SHA256:CHECKSUM
  - apt-get install -y -o DPkg::Lock::Timeout=300 /var/cache/tulle.deb
  - tulle set --metrics-addr 127.0.0.1:6782
  # Replace this by the whole command that `tulle host invite --reusable --hours 720` prints.
  - tulle join --invitation TOKEN 192.0.2.1
