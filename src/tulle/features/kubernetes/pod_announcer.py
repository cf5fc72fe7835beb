"""Gossips the addresses of this node's starting pods, for the network policies of other nodes.

A pod is *starting* from when it is connected until the kubelet has reported its address in the Pod object.
"""

import math

from tulle.core.node.runner import NodeRunner, now
from tulle.features.kubernetes.policies import Policies
from tulle.host.concurrency.checks import Check
from tulle.node.starting_pods import StartingPod, StartingPods

LINGER = 30.0
"""Seconds for which a reported address is still gossiped, because the watches of other nodes may lag."""


class PodAnnouncer:
    def __init__(self, runner: NodeRunner, channel: StartingPods, policies: Policies) -> None:
        self._runner, self._channel, self._policies = runner, channel, policies
        self._unreported_at: dict[StartingPod, float] = {}
        """The gossiped pods, each with the last time at which its Pod object still lacked the address."""
        self.check = Check("the announcement of starting pods", self._announce)
        policies.listeners.append(self.check.request)

    def _announce(self) -> float | None:
        """Gossip this node's starting pods. Returns the seconds until the next call, if one is needed."""
        moment, connected = now(), self._policies.connected_pods
        self._unreported_at = {
            pod: moment.mono if is_unreported else self._unreported_at[pod]
            for pod, is_unreported in connected.items()
            if is_unreported or moment.mono < self._unreported_at.get(pod, -math.inf) + LINGER
        }
        self._channel.announce(self._unreported_at, moment)
        self._runner.pump()
        return LINGER / 2 if self._unreported_at else None
