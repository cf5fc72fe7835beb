"""Which tables of the kernel count as other firewalls."""

import pytest

from lab.namespace import Namespace
from netns.support import Run
from tulle.host.firewall.foreign.other_firewalls import OtherFirewalls
from tulle.host.firewall.forwarding import Forwarding
from tulle.host.reconcile.objects import restore


@pytest.mark.usefixtures("wiring")
def test_turning_forwarding_on_changes_no_other_firewall(run: Run, host: Namespace) -> None:
    """After such a change, the firewall check would forget the packets that were lost so far."""

    async def fingerprints() -> tuple[int, int]:
        others = OtherFirewalls("tulle")
        others.read()
        before = others.fingerprint
        restore([Forwarding("tulle")])
        others.read()
        return before, others.fingerprint

    before, after = run(fingerprints())
    assert "tulle-no-router" in host.run("nft", "list", "tables").stdout
    assert after == before
