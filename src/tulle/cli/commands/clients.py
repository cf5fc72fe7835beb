"""The commands ``client add``, ``ls`` and ``rm``, which manage VPN clients.

``add`` generates the client's key pair, sends only the public key to the daemon, and prints WireGuard
configurations from the response (``added``). In that response, a ``gateway`` is a VPN endpoint: a host that
the client can connect to. The gateway's field ``endpoint`` is its address and port.
"""

import json
import sys
from base64 import b64encode
from collections.abc import Mapping
from ipaddress import IPv4Network
from typing import Any

import click

from tulle.cli.commands.network_option import api_name, network_option, note_other_networks
from tulle.cli.completion import complete_clients
from tulle.cli.session import (
    Session,
    json_option,
    list_option,
    note,
    pass_session,
    say,
    say_json,
    say_raw,
    say_result,
    say_table,
)

MAX_MTU = 1280
"""The upper limit for a VPN client's MTU. It fits every underlay that a phone may be on."""
KEEP_ALIVE = 25
"""Seconds between keepalives. They keep a home router's NAT mapping open, so that containers reach the
client.
"""
_DOCKER_POOLS = IPv4Network("172.16.0.0/12"), IPv4Network("192.168.0.0/16")
"""Docker's default address pools, on hosts and VPN clients alike."""
_BLACK_ON_WHITE, _NORMAL = "\x1b[30;107m", "\x1b[0m"


@click.command()
@click.argument("name")
@network_option("The network that the client reaches.")
@list_option(
    "--through",
    metavar="HOST[=ADDRESS]",
    help="A VPN endpoint, and its public address. Repeatable.  [default: this host and another]",
)
@click.option("--no-ipv6", is_flag=True, help="For a device that has IPv6 turned off.")
@json_option()
@pass_session
def add(
    session: Session, name: str, network: str | None, through: tuple[str, ...], no_ipv6: bool, as_json: bool
) -> None:
    """Add a VPN client, and print a WireGuard configuration for each of its VPN endpoints.

    On a terminal, each has a QR code. The private key in them is stored nowhere, and shown only once.
    """
    from nacl.public import PrivateKey

    key = PrivateKey.generate()
    public = b64encode(bytes(key.public_key)).decode()
    body = {
        "name": name.lower(),
        "public_key": public,
        "network": api_name(session, network),
        "through": list(through),
    }
    added = session.client.post("clients", body=body)
    if no_ipv6:
        added |= {"address6": "", "subnet6": ""}
    for gateway in added["gateways"]:
        gateway["configuration"] = configuration(added, gateway, bytes(key))
    if as_json:
        say_result(True, added)
    else:
        _print_configurations(name.lower(), added)
    if network is None:
        note_other_networks(session, "this VPN client")


def _print_configurations(name: str, added: Mapping[str, Any]) -> None:
    for gateway in added["gateways"]:
        say(f"# {name} through {gateway['host']}\n{gateway['configuration']}\n")
        if sys.stdout.isatty():
            say_raw(qr_code(gateway["configuration"]))
    _advise(added["gateways"])
    if _may_be_local(IPv4Network(added["subnet"])):
        note(
            f"if Docker or a LAN on the client also uses {added['subnet']}, the client cannot reach that"
            " network while the tunnel is on; to keep both, give one of them another subnet"
        )


def _may_be_local(subnet: IPv4Network) -> bool:
    """Whether Docker or a LAN on the VPN client may use this subnet too."""
    return any(subnet.overlaps(pool) for pool in _DOCKER_POOLS)


def _allowed_ips(added: Mapping[str, Any]) -> list[str]:
    """The subnets that the VPN client routes through the tunnel.

    A subnet that the client may also use locally is split into two halves. `wg-quick` fails if an identical
    route exists, whereas the halves are more specific, and take precedence over the local route.
    """
    subnet = IPv4Network(added["subnet"])
    ipv4 = list(subnet.subnets()) if _may_be_local(subnet) else [subnet]
    return [*map(str, ipv4), *filter(None, [added.get("subnet6")])]


def _advise(gateways: list[dict[str, Any]]) -> None:
    if len(gateways) > 1:
        note(f"these are {len(gateways)} configurations: import each by itself, and turn on one at a time")
    for gateway in gateways:
        if not gateway["is_public"]:
            note(
                f"{gateway['endpoint']} is a private address; if the client reaches {gateway['host']} at"
                " another address, correct the line Endpoint"
            )


def configuration(added: Mapping[str, Any], gateway: Mapping[str, Any], private: bytes) -> str:
    """The configuration file for `wg-quick` and WireGuard's apps. ``private`` is the client's private key."""
    addresses = [f"{added['address']}/32", *([f"{added['address6']}/128"] if added.get("address6") else [])]
    return f"""\
[Interface]
PrivateKey = {b64encode(private).decode()}
Address = {", ".join(addresses)}
DNS = {added["dns"]}, {added["domain"]}
MTU = {min(added["mtu"], MAX_MTU)}

[Peer]
PublicKey = {gateway["public_key"]}
Endpoint = {gateway["endpoint"]}
AllowedIPs = {", ".join(_allowed_ips(added))}
PersistentKeepalive = {KEEP_ALIVE}
"""


def qr_code(text: str) -> str:
    """The text as a QR code for a terminal.

    It is always black on white, because not all apps can read the inverse, which a dark terminal would show.
    """
    import io

    import qrcode

    code, drawn = qrcode.QRCode(error_correction=qrcode.ERROR_CORRECT_L), io.StringIO()
    code.add_data(text)
    code.print_ascii(drawn)
    return "".join(f"{_BLACK_ON_WHITE}{line}{_NORMAL}\n" for line in drawn.getvalue().splitlines()) + "\n"


@click.command()
@json_option()
@pass_session
def list_clients(session: Session, as_json: bool) -> None:
    """List the VPN clients, and the hosts that are their VPN endpoints (GATEWAYS)."""
    response = session.client.get_json("clients")
    if as_json:
        say_json(response)
        return
    rows = [
        (
            vpn_client["name"],
            vpn_client["address"],
            vpn_client["network"] or "-",
            ", ".join(vpn_client["gateways"]),
            vpn_client["added_by"],
            vpn_client["problem"]
            or (f"connected to {vpn_client['through']}" if vpn_client["through"] else "not connected"),
        )
        for vpn_client in response["clients"]
    ]
    say_table([("NAME", "ADDRESS", "NETWORK", "GATEWAYS", "ADDED BY", "STATE"), *rows])


@click.command()
@click.argument("name", shell_complete=complete_clients)
@json_option()
@pass_session
def remove(session: Session, name: str, as_json: bool) -> None:
    """Revoke a VPN client. Unreachable VPN endpoints still admit it, so the command lists them."""
    if not name:
        raise click.UsageError("a client has an empty name; `client ls` lists all")
    response = session.client.request("DELETE", ["clients", name.lower()]).text
    unconfirmed = json.loads(response)["unconfirmed"] if response else {}
    if as_json:
        say_result(True, {"name": name.lower(), "unconfirmed": unconfirmed})
        return
    for host, reason in unconfirmed.items():
        note(f"warning: {host} admits {name.lower()} until its daemon receives the removal: {reason}")
