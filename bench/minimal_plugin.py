"""The least that a Docker network plugin can do: a bridge per network, and a veth pair per endpoint.

It shows what any plugin costs. It has Docker's own IPAM and DNS, and neither state on disk nor a firewall.
"""

import json
import socket
import sys
from http.server import BaseHTTPRequestHandler
from ipaddress import IPv4Interface
from pathlib import Path
from socketserver import ThreadingUnixStreamServer
from typing import TYPE_CHECKING, Any

from tulle.host.netlink import requests as netlink

if TYPE_CHECKING:
    from lab.engines import Engine

DRIVER = "minimal"
_SOCKET = Path(f"/run/docker/plugins/{DRIVER}.sock")
_gateways: dict[str, IPv4Interface] = {}


def start(engine: Engine) -> None:
    """The plugin runs until the lab ends. Docker waits for its socket."""
    engine.host.start(sys.executable, "-P", __file__)


def _respond(call: str, request: dict[str, Any]) -> dict[str, Any]:
    bridge, veth = f"mb{request.get('NetworkID', ''):.10}", f"mv{request.get('EndpointID', ''):.10}"
    match call:
        case "Activate":
            return {"Implements": ["NetworkDriver"]}
        case "GetCapabilities":
            return {"Scope": "local"}
        case "CreateNetwork":
            _gateways[bridge] = IPv4Interface(request["IPv4Data"][0]["Gateway"])
            _send(netlink.create_link("bridge", name=bridge), netlink.set_named_link(bridge, up=True))
            _send(netlink.add_address(socket.if_nametoindex(bridge), _gateways[bridge]))
        case "CreateEndpoint":
            pair = netlink.create_veth({"name": f"{veth}c"}, name=veth, master=socket.if_nametoindex(bridge))
            _send(pair, netlink.set_named_link(veth, up=True))
        case "Join":
            # Docker publishes ports through docker_gwbridge, which only containers without a gateway join.
            has_ports = request["Options"].get("com.docker.network.portmap")
            gateway = "" if has_ports else str(_gateways[bridge].ip)
            return {"InterfaceName": {"SrcName": f"{veth}c", "DstPrefix": "eth"}, "Gateway": gateway}
        case "DeleteEndpoint":
            _send(netlink.delete_named_link(veth))
        case "DeleteNetwork":
            _send(netlink.delete_named_link(bridge))
    return {}


def _send(*requests: netlink.Request) -> None:
    with netlink.Rtnl() as rtnl:
        rtnl.send(requests)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
        response = json.dumps(_respond(self.path.partition(".")[2], request or {})).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(response), response))


if __name__ == "__main__":
    _SOCKET.parent.mkdir(parents=True, exist_ok=True)
    ThreadingUnixStreamServer(str(_SOCKET), _Handler).serve_forever()
