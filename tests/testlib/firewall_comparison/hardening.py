"""Random rules from hardening guides: in the raw and mangle tables, for marks, for logging, and for IPv6."""

import random
from typing import NamedTuple

from lab import Host

_PRIORITIES = {"raw": -300, "mangle": -150, "filter": 0}
_PROGRAMS = {4: "iptables", 6: "ip6tables"}


class Extra(NamedTuple):
    """One rule in both syntaxes. ``may_break``: unlike the others, it need only be reported."""

    table: str
    hook: str
    iptables: str
    nft: str
    may_break: bool = False
    versions: tuple[int, ...] = (4, 6)


_NIXOS_WITH_WG_QUICK = (
    Extra(
        "mangle",
        "prerouting",
        "-m rpfilter --validmark --invert -j DROP",
        "fib saddr . mark . iif oif missing drop",
    ),
    Extra(
        "mangle", "prerouting", "-p udp -j CONNMARK --restore-mark", "meta l4proto udp meta mark set ct mark"
    ),
)
"""Packets meet the later rule first."""


def _drop(table: str, hook: str, option: str, subnet: str, link: str = "") -> Extra:
    key = {"-s": "saddr", "-d": "daddr"}[option]
    interface = {"": ("", ""), "in": ("-i eth0", "iifname eth0"), "out": ("-o eth0", "oifname eth0")}[link]
    version, protocol = (6, "ip6") if ":" in subnet else (4, "ip")
    return Extra(
        table,
        hook,
        f"{interface[0]} {option} {subnet} -j DROP",
        f"{interface[1]} {protocol} {key} {subnet} drop",
        True,
        (version,),
    )


def _choices(rng: random.Random) -> list[Extra]:
    early, late = rng.choice(["raw", "mangle"]), rng.choice(["mangle", "filter"])
    hook = rng.choice(["prerouting", "input", "forward", "output", "postrouting"])
    filter_hook = rng.choice(["input", "forward", "output"])
    subnet = rng.choice(["10.0.0.0/8", "169.254.0.0/16", "192.168.0.0/16", "fc00::/7"])
    end = rng.choice(["-s", "-d"])
    return [
        Extra(early, "prerouting", "-m rpfilter --invert -j DROP", "fib saddr . iif oif missing drop"),
        Extra(early, "prerouting", "-p tcp --dport 25 -j DROP", "tcp dport 25 drop", True),
        Extra("mangle", "forward", "-j MARK --set-xmark 0/0xff", "meta mark set mark and 0xffffff00"),
        Extra("mangle", hook, "-j MARK --set-mark 2", "meta mark set 2", hook != "forward"),
        Extra("mangle", hook, "-j CONNMARK --restore-mark", "meta mark set ct mark", True),
        Extra("mangle", hook, "-j CONNMARK --set-mark 0x100", "ct mark set 0x100", True),
        Extra("mangle", hook, "-m limit --limit 1/hour -j NFLOG", "limit rate 1/hour log group 1"),
        Extra("filter", filter_hook, "-j NFLOG", "log group 1"),
        Extra(
            "mangle", "prerouting", "-m conntrack --ctstate INVALID -j DROP", "ct state invalid drop", True
        ),
        Extra("filter", filter_hook, "-j REJECT", "meta nfproto ipv6 reject", versions=(6,)),
        _drop(early, "prerouting", "-s", subnet, rng.choice(["", "in"])),
        _drop(rng.choice([early, late]), "output", "-d", subnet, "out"),
        _drop(late, rng.choice(["input", "forward"]), end, subnet),
        _drop("mangle", hook, end, subnet),
    ]


def generate(seed: int) -> list[Extra]:
    rng = random.Random(seed)
    extras = rng.sample(_choices(rng), rng.randint(1, 4))
    return [*_NIXOS_WITH_WG_QUICK, *extras] if rng.random() < 0.2 else extras


def with_iptables(host: Host, executable: str, extras: list[Extra], verb: str) -> None:
    """``verb``: -I or -D."""
    lines = (
        f"{executable} {_PROGRAMS[version]} -w -t {each.table} {verb} {each.hook.upper()} {each.iptables}"
        for each in extras
        for version in each.versions
    )
    host.run("sh", "-ec", "\n".join(lines))


def with_nft(host: Host, extras: list[Extra], seed: int) -> None:
    chains = (
        f"chain c{seed}_{number} {{ type filter hook {each.hook} priority {_PRIORITIES[each.table]};"
        f" {each.nft}; }}"
        for number, each in enumerate(extras)
    )
    host.nft("\n".join(["table inet admin {", *chains, "}"]))
