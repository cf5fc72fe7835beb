"""The command table of ``weave``: Weave Net's words, and the tulle command behind each."""

from tulle.cli.command_tree import FOR_SYSTEMD, LISTED, CommandTable, Entry, listed_commands

RENAMED = {
    "launch": "daemon run",
    "stop": "daemon stop",
    "prime": "daemon wait",
    "expose": "daemon expose",
    "hide": "daemon hide",
    "reset": "cluster leave",
    "rmpeer": "host rm",
    "connect": "host connect",
    "forget": "host forget",
    "attach": "container attach",
    "detach": "container detach",
    "dns-add": "dns add",
    "dns-remove": "dns rm",
    "dns-lookup": "dns lookup",
    "env": "proxy env",
    "config": "proxy flag",
    "dns-args": "proxy dns-args",
    "docker-tls-args": "proxy tls-args",
}
"""Weave Net's commands that have another name in tulle, with that name."""
_SAME = ("status", "report", "ps", "version", "completion")

_START_YOURSELF = (
    "start it with `docker`, on a tulle network or after `eval $(weave env)`, or `attach` it later"
)
_ONE_DAEMON = "there is one daemon with everything in it; use `launch` and `stop`"
REFUSED = {
    **dict.fromkeys(("run", "start", "restart"), _START_YOURSELF),
    **{
        f"{verb}-{part}": _ONE_DAEMON
        for verb in ("launch", "stop")
        for part in ("router", "dns", "proxy", "plugin")
    },
    "docker-bridge-ip": "names are not served on Docker's bridge; `dns-args` prints where they are",
    "create-bridge": "`launch` makes the bridge",
    "bridge-type": "there is only one type of bridge",
    "attach-bridge": "other bridges are not joined to the network; `expose` the host and route instead",
    "setup-cni": "`tulle set --cni` offers the networks to CNI",
}
"""Weave Net's commands that have no equivalent, and why."""

_TULLE = dict(listed_commands())
WEAVE_TABLE = CommandTable(
    sections={
        "Commands": {
            **{word: _TULLE[name] for word, name in RENAMED.items()},
            **{word: _TULLE[word] for word in _SAME},
            "help": _TULLE["help"]._replace(example="attach"),
        }
    },
    # A systemd unit runs the executable that has written it. That may be `weave`, so it needs the hidden
    # commands that units run.
    hidden={"setup": Entry("weave.setup:setup", "Do nothing.", options=()), **FOR_SYSTEMD},
    summary="Weave Net's commands, run by tulle.",
    epilog="`weave help COMMAND` explains a command. `tulle` has all other features.",
)
ADVICE = {word: f"use `tulle {word}`" for word in LISTED} | REFUSED
"""For words that are not commands of ``weave``, what the error tells the user. ``LISTED`` has the commands of
``tulle``."""
