"""Flags and variables of Weave Net that tulle does not have, but which scripts and unit files may still use.

They are ignored with a note, or rejected if the cluster would not behave as requested.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import click

from tulle.cli.flags import FLAGS
from tulle.cli.session import note

RENAMED = {
    "--weave-bridge": "--bridge",
    "-iprange": "--ipalloc-range",
    "--iprange": "--ipalloc-range",
    "--connlimit": "--conn-limit",
    "--nodiscovery": "--no-discovery",
    "-nodiscovery": "--no-discovery",
}
"""Old flag names and Weave Net's alternative names, each with the current name."""

# The hidden flags of ``daemon run`` that are in no other table. True: it is a switch, which takes no value.
_OTHERS = {"--no-restart": True, "--plugin": False, "--proxy": False}
_TRUE, _FALSE = ("1", "t", "true"), ("0", "f", "false")


class WeaveFlag(NamedTuple):
    """A flag of Weave Net that has no equivalent.

    ``takes``: the placeholder for its value; None for a switch. ``why``: the explanation for the user.
    """

    takes: str | None
    why: str


IGNORED = {
    "--bufsz": WeaveFlag("BYTES", "the data path is the kernel's and sizes its buffers itself"),
    "--datapath": WeaveFlag("NAME", "the data path needs no name"),
    "--db-prefix": WeaveFlag("PATH", "state is kept where --state-dir says"),
    "--docker-bridge": WeaveFlag("NAME", "nothing here depends on Docker's bridge"),
    "--host-root": WeaveFlag("PATH", "the daemon runs on the host, not in a container"),
    "--min-protocol-version": WeaveFlag("N", "the protocol is version 2 with every peer"),
    "--no-bridged-fastdp": WeaveFlag(None, "frames go past the bridge anyway, unless --no-bypass is given"),
    "--pkt-debug": WeaveFlag(None, "packets are not logged; tcpdump in the container's namespace shows them"),
    "--pktdebug": WeaveFlag(None, "packets are not logged; tcpdump in the container's namespace shows them"),
    "--plugin-mesh-socket": WeaveFlag("PATH", "the driver has one socket, where Docker looks for it"),
    "--plugin-socket": WeaveFlag("PATH", "the driver has one socket, where Docker looks for it"),
    "--plugin-v2-multicast": WeaveFlag(None, "multicast goes into the network unless told otherwise"),
    "--proc-path": WeaveFlag("PATH", "the daemon runs on the host, not in a container"),
    "--profile": WeaveFlag("PORT", "there is no profiler to serve"),
}
"""Ignored with a note."""

REJECTED = {
    "--advertise-address": WeaveFlag("IP", "there is no discovery service; name a peer to connect to"),
    "--awsvpc": WeaveFlag(None, "routes in a cloud's tables are not made here; the overlay works there too"),
    "--expect-npc": WeaveFlag(None, "there is no network policy here to wait for"),
    "--init-peer-count": WeaveFlag("N", "write --ipalloc-init consensus=N"),
    "--no-masq-local": WeaveFlag(None, "use `expose --without-masquerade`"),
    "--peer-discovery-url": WeaveFlag("URL", "there is no discovery service; name a peer to connect to"),
    "--print-peer-name": WeaveFlag(None, "`report -f '{{.Router.Name}}'` prints it"),
    "--token": WeaveFlag("TOKEN", "there is no discovery service; name a peer to connect to"),
}
"""Rejected, because the cluster would not behave as requested."""

UNUSED_VARIABLES = {
    "AWSVPC": REJECTED["--awsvpc"].why,
    "HAIRPIN_MODE": "ports of the bridge need no hairpin",
    "WEAVEEXEC_DOCKER_ARGS": "commands run on the host, not in a container",
    "WEAVE_CNI_PLUGIN_DIR": "the CNI plugin is installed in /opt/cni/bin",
    "WEAVE_CONTAINER_NAME": "the daemon runs on the host, not in a container",
    "WEAVE_DOCKER_ARGS": "the daemon runs on the host, not in a container",
    "WEAVE_NO_BRIDGED_FASTDP": IGNORED["--no-bridged-fastdp"].why,
    "WEAVE_VERSION": "no image is pulled; the version is this program's",
}
"""Environment variables of Weave Net that are ignored with a note."""


def with_current_names(words: Iterable[str]) -> list[str]:
    """Translate the Go-style spellings in a command line to those that click accepts.

    - An old name becomes the current name (``RENAMED``).
    - One dash is enough: ``-port`` becomes ``--port``.
    - A switch may have a value: ``--no-dns=true`` becomes ``--no-dns``, and ``--no-dns=false`` is left out.
    """
    is_switch = {flag.spelling: flag.metavar is None for flag in FLAGS}
    is_switch |= {name: flag.takes is None for name, flag in (IGNORED | REJECTED).items()} | _OTHERS
    translated = []
    for word in words:
        name, equals, value = word.partition("=")
        name = RENAMED.get(name, name)
        if f"-{name}" in is_switch:
            name = f"-{name}"
        if equals and is_switch.get(name):
            if value.lower() in _FALSE:
                continue
            if value.lower() in _TRUE:
                equals = value = ""
        translated.append(name + equals + value)
    return translated


def ignored_options() -> Iterator[click.Option]:
    """Hidden click options for ``IGNORED``.

    ``tulle daemon run`` takes them too, because the service's TULLE_OPTIONS may contain them.
    """
    return (_option(spelling, flag, _ignore) for spelling, flag in IGNORED.items())


def rejected_options() -> Iterator[click.Option]:
    return (_option(spelling, flag, _reject) for spelling, flag in REJECTED.items())


def note_unused_variables() -> None:
    """Print a note for each ignored variable that is set."""
    for name, why in UNUSED_VARIABLES.items():
        if os.environ.get(name):
            note(f"note: {name} changes nothing: {why}")


def _option(spelling: str, flag: WeaveFlag, callback: Callable[..., None]) -> click.Option:
    switch = flag.takes is None
    return click.Option(
        [spelling],
        is_flag=switch,
        type=bool if switch else str,
        metavar=flag.takes,
        hidden=True,
        expose_value=False,
        callback=callback,
    )


def _ignore(ctx: click.Context, param: click.Parameter, value: object) -> None:
    if value:
        spelling = param.opts[0]
        note(f"note: {spelling} changes nothing: {IGNORED[spelling].why}")


def _reject(ctx: click.Context, param: click.Parameter, value: object) -> None:
    if value:
        spelling = param.opts[0]
        raise click.UsageError(f"there is no {spelling}: {REJECTED[spelling].why}", ctx)
