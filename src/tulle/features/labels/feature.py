"""Reports in ``tulle status`` the tulle labels of running containers that have no effect: unknown, unreadable
or misplaced ones.
"""

from tulle.core.containers.inventory import ContainerInfo, Inventory, RunState
from tulle.core.feature import Feature
from tulle.networks import options
from tulle.resources.labels import KNOWN, SINGLE_ADDRESS, is_for_tulle, nearest
from tulle.resources.port_forms import LABEL as PUBLISH
from tulle.resources.unapplied import RECREATE, Unapplied, label_of


class LabelCheck(Feature):
    def __init__(self, inventory: Inventory) -> None:
        self._inventory = inventory

    def unapplied(self) -> list[Unapplied]:
        return [
            item
            for container in self._inventory.active()
            if container.state is not RunState.STOPPING  # it may have lost its networks already
            for item in check_labels(container, is_connected=bool(self._inventory.endpoints_of(container)))
        ]


def check_labels(container: ContainerInfo, is_connected: bool) -> list[Unapplied]:
    """The tulle labels of one container that have no effect, each with the reason and a remedy.

    ``is_connected``: whether the container is on a tulle network.

    Only the labels that the user has set apply (``labels.own``), not the image's labels. ``labels.error``
    says why the two cannot be told apart: either the image cannot be read, which leaves the labels
    ``undecided``, or the container's labels themselves are ``unreadable``.
    """
    labels, name = container.labels, container.shown
    if labels.error and (is_connected or any(map(is_for_tulle, labels.undecided))):
        remedy = "check Podman's storage, and restart the container" if labels.unreadable else RECREATE
        return [Unapplied(f"the labels of {name}", f"cannot be applied, because {labels.error}", remedy)]
    found = []
    for key, value in labels.own.items():
        subject = label_of(key, name)
        if not is_for_tulle(key):
            continue
        if key in options.ALL:
            found.append(Unapplied(subject, "is a network option", "set it in the network's driver options"))
        elif key not in KNOWN:
            found.append(Unapplied(subject, "is unknown", f"write {nearest(key)}, and {RECREATE}"))
        elif not is_connected and (value or key != PUBLISH):  # an empty list of ports needs no network
            found.append(_not_connected(subject, container))
        elif key == SINGLE_ADDRESS and labels.is_on(key) is None:  # None: not a boolean
            reason = f"has the invalid value {value[:40]!r}"
            found.append(Unapplied(subject, reason, f"write true or false, and {RECREATE}"))
    return found


def _not_connected(subject: str, container: ContainerInfo) -> Unapplied:
    if container.network_of:
        reason = "has no effect, because it uses the network of another container"
        return Unapplied(subject, reason, "give the label to that container, or to the pod")
    return Unapplied(subject, "has no effect, because it is on no tulle network", "connect it to one")
