#cloud-config
# User data for the launch template of an autoscaling group.
runcmd:
  - set -e
  # The .deb or .rpm file on a web server of yours, and its SHA-256 checksum.
  - url='PACKAGE_URL' checksum='CHECKSUM'
  - |
    if command -v apt-get >/dev/null; then
      /usr/lib/apt/apt-helper download-file "$url" /var/cache/tulle.deb "SHA256:$checksum"
      apt-get install -y -o DPkg::Lock::Timeout=300 /var/cache/tulle.deb
    else
      curl -fsSL --retry 5 -o /var/cache/tulle.rpm "$url"
      echo "$checksum  /var/cache/tulle.rpm" | sha256sum --check
      dnf install -y /var/cache/tulle.rpm
    fi
  # The token of `tulle host invite --reusable --ephemeral`, and the addresses of permanent hosts.
  - TULLE_INVITATION=TOKEN tulle join 192.0.2.1
