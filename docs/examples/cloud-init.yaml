#cloud-config
# User data: the machine installs tulle, and joins a cluster at its first boot.
# `cloud-init status` reports a failure, and /var/log/cloud-init-output.log has the reason.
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
  - tulle set --metrics-addr 127.0.0.1:6782
  # Replace this by the whole command that `tulle host invite --reusable --expires 30d` prints.
  - tulle join --invitation TOKEN 192.0.2.1
