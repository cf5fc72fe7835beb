"""The commands for laptops and phones."""

import sys
from base64 import b64encode
from collections.abc import Mapping
from typing import Any

import click

from tulle.cli.completion import complete_networks
from tulle.cli.session import Session, json_option, note, pass_session, say, say_json, say_table

MAX_MTU = 1280
"""Fits into every network that a phone may be on."""
KEEP_ALIVE = 25
"""Seconds between packets that keep a home router open, so that containers reach the client."""
_BLACK_ON_WHITE, _NORMAL = "\x1b[30;107m", "\x1b[0m"


@click.command()
@click.argument("name")
@click.option(
    "--network",
    metavar="NAME",
    default="",
    shell_complete=complete_networks,
    help="An isolated network.  [default: the shared one]",
)
@click.option(
    "--through",
    multiple=True,
    metavar="HOST[=ADDRESS]",
    help="A gateway, and where the client reaches it. Repeatable.  [default: this host and another]",
)
@json_option()
@pass_session
def add(session: Session, name: str, network: str, through: tuple[str, ...], as_json: bool) -> None:
    """Add a client, and print a configuration of WireGuard for each of its gateways.

    On a terminal, each has a QR code. The private key in them is stored nowhere, and shown only once.
    """
    from nacl.public import PrivateKey

    key = PrivateKey.generate()
    public = b64encode(bytes(key.public_key)).decode()
    body = {"name": name.lower(), "public_key": public, "network": network, "through": list(through)}
    new = session.client.post("clients", body=body)
    for gateway in new["gateways"]:
        gateway["configuration"] = configuration(new, gateway, bytes(key))
    if as_json:
        say_json(new)
        return
    for gateway in new["gateways"]:
        say(f"# {body['name']} through {gateway['host']}\n{gateway['configuration']}\n")
        if sys.stdout.isatty():
            say(qr_code(gateway["configuration"]))
    _advise(new["gateways"])


def _advise(gateways: list[dict[str, Any]]) -> None:
    if len(gateways) > 1:
        note(f"these are {len(gateways)} configurations: import each by itself, and turn on one at a time")
    for gateway in gateways:
        if not gateway["is_public"]:
            note(
                f"{gateway['endpoint']} is a private address; if the client reaches {gateway['host']} at"
                " another one,"
                " correct the line Endpoint"
            )


def configuration(new: Mapping[str, Any], gateway: Mapping[str, Any], private: bytes) -> str:
    """The file for `wg-quick` and the apps, from the answer of the daemon."""
    return f"""\
[Interface]
PrivateKey = {b64encode(private).decode()}
Address = {new["address"]}/32
DNS = {new["dns"]}, {new["domain"]}
MTU = {min(new["mtu"], MAX_MTU)}

[Peer]
PublicKey = {gateway["public_key"]}
Endpoint = {gateway["endpoint"]}
AllowedIPs = {new["subnet"]}
PersistentKeepalive = {KEEP_ALIVE}
"""


def qr_code(text: str) -> str:
    """For a terminal, with colours of its own: not all apps read a code that is white on black."""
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
    """List all clients."""
    answer = session.client.get_json("clients")
    if as_json:
        say_json(answer)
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
        for vpn_client in answer["clients"]
    ]
    say_table([("NAME", "ADDRESS", "NETWORK", "GATEWAYS", "ADDED BY", "STATE"), *rows])


@click.command()
@click.argument("name")
@pass_session
def remove(session: Session, name: str) -> None:
    """Lock a client out. Gateways that cannot be reached now do so when they hear of it."""
    if not name:
        raise click.UsageError("a client has an empty name; `client ls` lists all")
    session.client.request("DELETE", ["clients", name.lower()])
