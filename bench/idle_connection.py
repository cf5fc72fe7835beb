"""An idle connection through a published port of another host survives 200,000 other TCP connections.

``python -m bench.idle_connection [CONNECTIONS]`` exits with 1 if it does not.
"""

import socket
import struct
import sys

from lab.lab import Lab
from lab.wait import wait_until

OTHERS, PORT = 200_000, 443
_PORTS_PER_ADDRESS = 50_000
_RESET_AT_CLOSE = struct.pack("ii", 1, 0)
"""Without TIME_WAIT, the conntrack table that all namespaces of this machine share stays small."""


def survives(others: int) -> bool:
    with Lab() as lab:
        entrance, own = lab.network(2)
        web, client = own.container("web"), lab.container("client")
        own.attach(web, "--hostname", "web")
        entrance.tulle("publish", PORT, "web")
        lab.switch.plug(client, "eth0", "pclient")
        sources = [f"10.99.0.{50 + number}" for number in range(others // _PORTS_PER_ADDRESS + 2)]
        client.ip(*(f"address add {source}/24 dev eth0" for source in sources))
        server, idle = (place.socket(kind=socket.SOCK_STREAM) for place in (web, client))
        server.bind(("", PORT))
        server.listen()
        published = str(entrance.address), PORT
        wait_until(lambda: idle.connect_ex(published) == 0)
        inside, _ = server.accept()

        def connect_others() -> None:
            for number in range(others):
                address, port = divmod(number, _PORTS_PER_ADDRESS)
                with socket.create_connection(published, 30, (sources[address + 1], 2000 + port)) as other:
                    other.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_AT_CLOSE)
                    accepted, _ = server.accept()
                accepted.close()

        client.inside(connect_others)
        inside.sendall(b"still here")  # first, because a packet of the client would be tracked anew
        idle.settimeout(15)
        try:
            return idle.recv(100) == b"still here"
        except OSError:
            return False


if __name__ == "__main__":
    count = int(sys.argv[1]) if sys.argv[1:] else OTHERS
    is_open = survives(count)
    print(f"after {count} other connections, the idle one {'works' if is_open else 'is broken'}")
    sys.exit(not is_open)
