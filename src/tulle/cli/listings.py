"""The tables ``host ls``, ``container ls`` and ``dns ls``."""

from typing import Any

import click

from tulle.cli.session import Session, json_option, note, pass_session, say_json, say_table
from tulle.errors import UserError
from tulle.names.short_names import short_id, short_name


@click.command()
@json_option()
@pass_session
def list_hosts(session: Session, as_json: bool) -> None:
    """List the hosts of the cluster, including unreachable ones.

    TRANSPORT carries container traffic from this host: wireguard (encrypted, in the kernel), fastdp (kernel
    VXLAN), sleeve (userspace UDP), or another host as a relay. RTT is the round-trip time.
    """
    response = session.client.get_json("hosts")
    if as_json:
        say_json(response)
        return
    rows = [
        (
            host["name"],
            host["address"] or "-",
            host["state"],
            _transport(host),
            "-" if host["rtt"] is None else f"{host['rtt']:.1f} ms",
            host["version"] or "-",
            "-" if host["containers"] is None else str(len(host["containers"])),
        )
        for host in response["hosts"]
    ]
    say_table([("NAME", "ADDRESS", "STATE", "TRANSPORT", "RTT", "VERSION", "CONTAINERS"), *rows])


def _transport(host: Any) -> str:
    if host["transport"]:
        return str(host["transport"]) if host["encrypted"] else f"{host['transport']} (unencrypted)"
    return f"relay {host['via']}" if host["via"] else "-"


@click.command()
@click.option("-a", "--all-hosts", is_flag=True, help="List the containers of all reachable hosts.")
@json_option()
@pass_session
def list_containers(session: Session, all_hosts: bool, as_json: bool) -> None:
    """List the containers that are connected on this host, with their addresses and DNS names."""
    hosts = session.client.get_json("hosts", local=str(not all_hosts).lower())["hosts"]
    containers = [
        {**container, "host": host["name"]} for host in hosts for container in host["containers"] or ()
    ]
    if as_json:
        say_json({"containers": containers})
    else:
        rows = [
            (
                container["name"],
                container["host"],
                ", ".join(container["addresses"]) or "-",
                container["image"] or "-",
                ", ".join(container["dns_names"]) or "-",
            )
            for container in containers
        ]
        say_table([("NAME", "HOST", "ADDRESSES", "IMAGE", "DNS NAMES"), *rows])
    if silent := [host["name"] for host in hosts if host["containers"] is None]:
        note(f"note: the containers on {', '.join(silent)} are not listed; `tulle host ls` shows their state")


@click.command()
@json_option()
@pass_session
def list_dns_records(session: Session, as_json: bool) -> None:
    """List the DNS records of all hosts."""
    report = session.client.get_json("report")
    if report["DNS"] is None:
        raise UserError("the DNS server is turned off; `tulle set --unset no-dns` turns it on", 404)
    host_names = {peer["Name"]: peer["NickName"] for peer in report["Router"]["Peers"]}
    records = sorted(
        (
            short_name(entry["Hostname"], report["DNS"]["Domain"]),
            entry["Address"],
            short_id(entry["ContainerID"]),
            host_names.get(entry["Origin"]) or entry["Origin"],
        )
        for entry in report["DNS"]["Entries"]
        if not entry["Tombstone"]
    )
    if as_json:
        fields = ("name", "address", "container", "host")
        say_json({"records": [dict(zip(fields, record, strict=True)) for record in records]})
    else:
        say_table([("NAME", "ADDRESS", "CONTAINER", "HOST"), *records])
