#cloud-config
# User data for the launch template of an autoscaling group, on Debian and Ubuntu.
runcmd:
  - set -e
  # The package on a web server of yours, and its checksum.
  - /usr/lib/apt/apt-helper download-file PACKAGE_URL /var/cache/tulle.deb SHA256:CHECKSUM
  - apt-get install -y -o DPkg::Lock::Timeout=300 /var/cache/tulle.deb
  # The token of `tulle host invite --reusable --ephemeral`, and the addresses of permanent hosts.
  - TULLE_INVITATION=TOKEN tulle join 192.0.2.1
