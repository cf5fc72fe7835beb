"""The paths of the part ``sleeve`` across the WAN wire, where loss and delay are the limit."""

from bench import sleeve
from bench.load import Comparison
from bench.uploads import across_wan

rivals = sleeve.rivals


def run() -> dict[str, Comparison]:
    with sleeve.sleeve_and_wireguard_go() as (lab, compared):
        return across_wan(lab.hosts[0], compared, ("cubic", "bbr"))
