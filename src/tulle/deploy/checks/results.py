"""What the upgrade checks print as JSON. Other releases read it, so no field may be removed or renamed."""

import msgspec


class Finding(msgspec.Struct, frozen=True):
    """One effect of the upgrade. ``loss``: who would lose access. ``remedy``: what to do before the upgrade,
    with the commands of the running release."""

    loss: str
    remedy: str


class CheckResult(msgspec.Struct, frozen=True):
    """The findings of one host. ``id``: its peer ID. ``outdated``: by peer ID, the names of all hosts of its
    cluster that are not known to run the new release."""

    id: str
    outdated: dict[str, str]
    findings: list[Finding]
