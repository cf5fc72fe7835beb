"""The WAN wire without a tunnel. It shows that the wire's own program is not the bottleneck."""

import time

from bench.effort import effort
from bench.load import Ends, Load, compile_load
from bench.uploads import prepare_client
from bench.wire import WAN, Wire
from lab.lab import Lab

MILLISECONDS = effort(4000, 1000)


def run() -> dict[str, float]:
    """``headroom_megabits``: the throughput with ten times the rate limit."""
    with Lab() as lab:
        client, server = lab.make_hosts(2)
        wire, ends = Wire(client), Ends(client, server, str(server.address))
        prepare_client(ends)
        load = Load(compile_load(lab.directory), 1, MILLISECONDS, {"bare": ends}, real_time=False)
        found = {"round_trip_ms": 1000 / load.rate("bare", "round_trips")}
        began, used = time.monotonic(), wire.cpu_seconds()
        found["megabits"] = 8 * load.rate("bare", "upload", "cubic")
        found["cpu_percent"] = 100 * (wire.cpu_seconds() - used) / (time.monotonic() - began)
        wire.set(WAN._replace(megabits=10 * WAN.megabits))
        found["headroom_megabits"] = 8 * load.rate("bare", "upload", "cubic")
        return {name: round(figure, 1) for name, figure in found.items()}
