"""What `nft list ruleset >/etc/nftables.conf` means for the next boot."""

import re

from lab.namespace import Namespace


def assert_loads_at_boot(host: Namespace) -> str:
    """Load the host's ruleset where no interface exists yet. Returns the ruleset."""
    saved = host.run("nft", "list", "ruleset").stdout
    host.run("unshare", "--net", "nft", "-f", "-", text=saved)
    assert not re.findall(r".* hook .* device.*", saved), "only the newest kernels accept an absent device"
    return saved
