"""Parses and validates the daemon's options (``tulle daemon run``).

Flags arrive as text: from the command line, the environment, or the process that starts a daemon in the
background. ``parse_options`` parses each flag, checks them against each other, and returns one immutable
``LaunchOptions``. Nothing here accesses the system.

A flag is identified by its field name: ``dns_ttl`` for ``--dns-ttl``.
"""

import os
import re
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Any

from tulle.api.listen import (
    ListenAddress,
    TcpAddress,
    UnixAddress,
    check_socket_path,
    parse_listen,
    status_socket,
)
from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.api.validation import check_target
from tulle.config import flag_values
from tulle.config.lists import split_list
from tulle.config.proxy_options import ProxyOptions, hostname_match
from tulle.errors import UserError
from tulle.ipam.config import Bootstrap, Consensus
from tulle.membership.invitation import Invitation, parse_invitation
from tulle.mesh.peername import PeerName
from tulle.mtu import DEFAULT_MTU
from tulle.networks.address_arguments import parse_subnet

DEFAULT_RANGE = IPv4Network("10.32.0.0/12")
DEFAULT_RESOLV_CONF = "/etc/resolv.conf"
DEFAULT_BOOTSTRAP = Consensus()
IPV4, DUAL_STACK = "ipv4", "ipv4,ipv6"
"""The values of ``ip_families``."""
ALWAYS, ON_REQUEST = "always", "on-request"
"""The values of ``container_ipv6``."""
ALLOW, REFUSE = "allow", "refuse"
"""The values of ``weave_net_peers``."""
# Matches a line of /etc/default/tulle that has become part of a value, because a quotation mark is missing.
_NEXT_SETTING = re.compile(r"\n\s*(export\s+)?[A-Za-z_]\w*=")
RawValue = str | bool | Sequence[str]
Raw = Mapping[str, RawValue | None]
"""Unparsed flags by field name. None means that the flag was not given."""


@dataclass(frozen=True, slots=True)
class LaunchOptions(ProxyOptions):
    """The parsed flags. ``tulle daemon run --help`` and ``tulle.cli.flags`` explain each.

    A host inherits some options from its cluster (``shared_options.INHERITED``). The defaults here are those
    of a new cluster, and the daemon replaces them (``features/membership/inherited_options.py``).
    """

    peers: tuple[str, ...] = ()
    resume: bool = False
    password: str | None = field(default=None, repr=False)
    invitation: Invitation | None = None  # a join token
    unauthenticated: bool = False  # permits a first start without credentials; credentials take precedence
    name: PeerName | None = None  # None: the saved peer ID, or a random ID at the first start
    nickname: str = field(default_factory=lambda: socket.gethostname() or "localhost")
    host: str | None = None  # None: accept peers on every address
    port: int = 6783
    conn_limit: int = 200  # 0: no limit
    no_discovery: bool = False
    trusted_subnets: tuple[IPv4Network | IPv6Network, ...] = ()
    weave_net_peers: str = REFUSE
    no_fastdp: bool = False
    no_bypass: bool = False
    no_host_access: bool = False
    no_pm_qos: bool = False
    mtu: int = DEFAULT_MTU
    container_ipv6: str = ON_REQUEST
    bridge: str = "tulle"
    interface: str = "tulle0"
    ipalloc_init: Bootstrap = DEFAULT_BOOTSTRAP
    ipalloc_range: IPv4Network | None = DEFAULT_RANGE  # None: no address allocation
    ipalloc_default_subnet: IPv4Network | None = None
    no_dns: bool = False
    dns_domain: str = "tulle.internal."
    dns_listen_address: TcpAddress | None = None  # None: port 53 on the bridge
    dns_ttl: int = 1
    dns_fallback_timeout: float = 5.0
    resolv_conf: str = DEFAULT_RESOLV_CONF
    http_addr: ListenAddress | None = None
    status_addr: ListenAddress | None = None
    status_group: int | None = None
    metrics_addr: ListenAddress | None = None
    docker_api: str | None = None  # None: the default socket (with ``resume``: the last run's); "": no Docker
    no_plugin: bool = False
    plugin_name: str = "tulle"
    plugin_v2: bool = False
    cni: bool | None = None  # None: keep the CNI networks if an earlier version has installed them
    kubernetes: bool = False
    no_network_policy: bool = False
    ip_families: str | None = None  # None: as in the Kubernetes cluster
    nodes_behind_nat: bool = False
    non_masquerade_subnets: tuple[IPv4Network | IPv6Network, ...] = ()
    published_addresses: tuple[IPv4Network | IPv6Network, ...] = ()
    published_ports: tuple[range, ...] = (range(80, 81), range(443, 444), range(1024, 65536))
    log_level: str = "info"
    state_dir: str = "/var/lib/tulle"
    socket: str = DEFAULT_SOCKET
    # The remaining fields are not flags. tulle derives them.
    settings_problems: tuple[str, ...] = ()  # lines of the settings file without their intended effect
    is_upgraded: bool = False  # the host first started with 0.15 or older; the daemon reads it from its state
    # A new host that has not learned its cluster's ``published_addresses`` and ``published_ports`` yet.
    awaits_port_limits: bool = False
    # The value of ``--http-addr`` if it is not opened, because it would need ``--insecure-listeners``.
    closed_http_addr: ListenAddress | None = None
    # ``trusted_subnets`` was given, and is empty. That overrides the subnets that ``cluster encrypt`` saved.
    trusts_no_subnet: bool = False
    given: frozenset[str] = field(default=frozenset(), compare=False)  # the flags that were given
    # On a Kubernetes node, the daemon replaces ``ipalloc_range`` and ``ipalloc_init``. These two fields keep
    # what the user gave; None if the flag was not given.
    chosen_range: IPv4Network | None = None
    chosen_bootstrap: Bootstrap | None = None

    @property
    def has_ipv6(self) -> bool:
        """Whether containers get IPv6 addresses where the kernel allows it."""
        return self.ip_families != IPV4

    @property
    def ipv6_by_default(self) -> bool:
        """Whether a network gets IPv6 even if its user has not requested it."""
        return self.container_ipv6 == ALWAYS

    @property
    def default_subnet(self) -> IPv4Network | None:
        """The subnet for containers that specify none; None without address allocation."""
        return self.ipalloc_default_subnet or self.ipalloc_range

    @property
    def proxy_addresses(self) -> tuple[ListenAddress, ...]:
        """The addresses of the Docker API proxy, by default a socket beside the control socket."""
        return self.proxy_listen or (UnixAddress(os.path.join(os.path.dirname(self.socket), "proxy.sock")),)

    @property
    def wait_directory(self) -> str:
        """The directory that the Docker API proxy mounts into containers. It must survive a reboot."""
        return os.path.join(self.state_dir, "wait")

    @property
    def group_status_address(self) -> ListenAddress | None:
        """The socket for the members of ``status_group``; None: only root may read the status."""
        if self.status_group is None:
            return None
        return UnixAddress(status_socket(self.socket), self.status_group)

    @property
    def log_path(self) -> str:
        """The log file of a daemon in the background. In the foreground it only logs to stderr."""
        return os.path.join(self.state_dir, "tulle.log")


def as_texts(options: LaunchOptions, names: Iterable[str]) -> dict[str, str]:
    """The values of these fields in command-line syntax. Fields with their default value are left out."""
    default = LaunchOptions()
    values = {name: getattr(options, name) for name in names}
    return {name: _as_text(value) for name, value in values.items() if value != getattr(default, name)}


def _as_text(value: object) -> str:
    if isinstance(value, tuple):
        return ",".join(map(_as_text, value))
    if isinstance(value, range):  # of ports
        return str(value[0]) if len(value) == 1 else f"{value[0]}-{value[-1]}"
    return str(value or "")


class FlagError(UserError):
    """An invalid flag. ``flag`` is its field name, and ``text`` the message without the flag in front."""

    def __init__(self, flag: str, text: str) -> None:
        super().__init__(f"--{flag.replace('_', '-')}: {text}")
        self.flag = flag
        self.text = text


def _path(text: str) -> str:
    if not text or "\0" in text:
        raise UserError("a path must not be empty or hold a NUL")
    return os.path.abspath(text)


def _password(text: str) -> str:
    if not text:
        raise UserError("the password is empty; give one, or replace the flag with --unauthenticated")
    if _NEXT_SETTING.search(text):
        raise UserError("the password continues with the next setting; a quotation mark is missing after it")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise UserError("the password is not UTF-8 text; save the file that holds it as UTF-8") from None
    return text


def _families(text: str) -> str:
    families = ",".join(sorted(set(split_list(text.lower()))))
    if families not in (IPV4, DUAL_STACK):
        raise UserError(f"pods cannot have the families {text!r}; use {IPV4} or {DUAL_STACK}")
    return families


def _mode(*modes: str) -> Callable[[str], str]:
    """A parser that accepts one of these words, in any case."""

    def parse(text: str) -> str:
        if text.lower() not in modes:
            raise UserError(f"{text[:60]!r} is not a mode; use {' or '.join(modes)}")
        return text.lower()

    return parse


def _number(low: int, high: int, what: str) -> Callable[[str], int]:
    return lambda text: flag_values.whole_number(text, low, high, what)


def _optional(parse: Callable[[str], Any]) -> Callable[[str], Any]:
    """A parser like ``parse`` that returns None for empty text."""
    return lambda text: parse(text) if text else None


PARSERS: Mapping[str, Callable[[str], Any]] = {
    "password": _password,
    "invitation": parse_invitation,
    "name": flag_values.peer_name,
    "nickname": flag_values.nickname,
    "host": flag_values.host_address,
    "port": _number(1, 65532, "a port (the next three are needed too)"),
    "conn_limit": _number(0, 10_000, "a number of connections (0: no limit)"),
    "trusted_subnets": flag_values.subnets,
    "mtu": _number(576, 65_485, "an MTU in bytes"),
    "container_ipv6": _mode(ALWAYS, ON_REQUEST),
    "weave_net_peers": _mode(ALLOW, REFUSE),
    "bridge": flag_values.bridge_name,
    "interface": flag_values.interface_name,
    "plugin_name": flag_values.interface_name,
    "cni": flag_values.boolean,
    "ip_families": _families,
    "non_masquerade_subnets": flag_values.addresses_or_subnets,
    "published_addresses": flag_values.addresses_or_subnets,
    "published_ports": flag_values.port_ranges,
    "ipalloc_init": flag_values.bootstrap,
    "ipalloc_range": _optional(flag_values.allocation_range),
    "ipalloc_default_subnet": parse_subnet,
    "dns_domain": flag_values.domain,
    "dns_listen_address": flag_values.dns_address,
    "dns_ttl": _number(0, 86_400, "a time to live in seconds"),
    "dns_fallback_timeout": lambda text: flag_values.seconds(text, 0.1, 60.0),
    "resolv_conf": _path,
    "http_addr": _optional(parse_listen),
    "status_addr": _optional(parse_listen),
    "status_group": _optional(flag_values.group),
    "metrics_addr": _optional(parse_listen),
    "docker_api": lambda text: flag_values.docker_socket(text) if text else "",
    "hostname_from_label": str,
    "hostname_match": hostname_match,
    "hostname_replacement": str,
    "tlscacert": _path,
    "tlscert": _path,
    "tlskey": _path,
    "log_level": flag_values.log_level,
    "state_dir": _path,
    "socket": lambda text: check_socket_path(_path(text)),
}
"""The parsers of flags with a value. The other flags are switches or lists."""

LISTS: Mapping[str, Callable[[str], Any]] = {
    "peers": check_target,
    "proxy_listen": lambda text: parse_listen(text.removeprefix("=")),  # users write -H=ADDR, as for Docker
}
"""The flags that are lists, each with the parser of one item."""
_DERIVED = ("settings_problems", "is_upgraded", "awaits_port_limits", "trusts_no_subnet")
"""The derived fields that ``parse_options`` accepts in its input, although users cannot give them as flags.
It computes the other derived fields itself.
"""

SWITCHES = tuple(
    field.name for field in fields(LaunchOptions) if field.type is bool and field.name not in _DERIVED
)
"""The flags without a value."""


def parse_options(raw: Raw) -> LaunchOptions:
    """Parse flags; missing ones and None have their default value. Raises FlagError."""
    given = {flag: value for flag, value in raw.items() if value is not None}
    unknown = given.keys() - {*PARSERS, *LISTS, *SWITCHES, *_DERIVED}
    if unknown:
        raise FlagError(min(unknown), "there is no such flag")
    values = {flag: _parse(flag, value) for flag, value in given.items()}
    if values.get("kubernetes"):
        values["chosen_range"] = values.get("ipalloc_range")
        values["chosen_bootstrap"] = values.get("ipalloc_init")
    if values.get("trusted_subnets") == ():  # given, but empty
        values["trusts_no_subnet"] = True
    options = LaunchOptions(**values, given=frozenset(given))
    _check_together(options, given)
    address = options.http_addr
    if isinstance(address, TcpAddress) and not (address.local_only or options.insecure_listeners):
        # Other machines could control this host, so the listener stays closed: see ``closed_listeners``.
        return replace(options, http_addr=None, closed_http_addr=address)
    return options


def closed_listeners(options: LaunchOptions) -> list[FlagError]:
    """An error for each listener that the daemon does not open, because its clients would gain root access.

    A host's first start and ``tulle set`` fail with these errors. A host that has run before starts anyway,
    and reports them as problems.
    """
    closed = []
    if address := options.closed_http_addr:
        text = (
            f"anybody who reaches {address} would control this host; use a loopback address or a unix socket,"
            " or add --insecure-listeners"
        )
        closed.append(FlagError("http_addr", text))
    is_on_tcp = not options.no_proxy and any(isinstance(each, TcpAddress) for each in options.proxy_listen)
    has_tls_without_ca = options.has_tls_options and not options.tlscacert  # so no client can be verified
    # ``may_admit_anybody``: the user has chosen that TCP clients need no certificate.
    if is_on_tcp and has_tls_without_ca and not options.may_admit_anybody:
        text = "every TCP client would be root; add --tlsverify and --tlscacert, or --insecure-listeners"
        closed.append(FlagError("proxy_listen", text))
    return closed


def is_same(flag: str, first: RawValue | None, second: RawValue | None) -> bool:
    """Whether two values of a flag are valid and mean the same. None is the default; order is ignored."""

    def meaning(value: RawValue | None) -> object:
        parsed = getattr(LaunchOptions(), flag) if value is None else _parse(flag, value)
        return frozenset(parsed) if type(parsed) is tuple else parsed

    try:
        return meaning(first) == meaning(second)
    except FlagError:
        return False


def _parse(flag: str, value: RawValue) -> Any:
    """Parse one flag. Raises FlagError.

    White space around a value other than the password is removed, because a settings file may have carriage
    returns.
    """
    try:
        if flag in LISTS:
            assert not isinstance(value, (str, bool))
            # An empty value becomes the item "", which the parser rejects.
            items = (item for text in value for item in split_list(text) or [""])
            return tuple(dict.fromkeys(map(LISTS[flag], items)))
        if flag == "settings_problems":  # found by ``launch``, not given by users
            return tuple(str(value).splitlines())
        if flag in (*SWITCHES, *_DERIVED):
            return value if isinstance(value, bool) else flag_values.boolean(str(value))
        text = " ".join(value) if isinstance(value, (list, tuple)) else str(value)
        return PARSERS[flag](text if flag == "password" else text.strip())
    except UserError as error:
        raise FlagError(flag, str(error)) from None


def _check_together(options: LaunchOptions, given: Raw) -> None:
    """Raise FlagError for flags that contradict each other."""
    if options.resume and options.peers:
        raise FlagError("resume", "it takes the peers of the last run; leave it or the peers out")
    if options.invitation is not None and options.password is not None:
        raise FlagError("invitation", "an invited host needs no password; leave one of them out")
    if options.ipalloc_range is None:
        for flag in ("ipalloc_init", "ipalloc_default_subnet"):
            if flag in given:
                raise FlagError(flag, "an empty --ipalloc-range turned address allocation off")
    elif "ipalloc_range" in given or not options.kubernetes:  # otherwise the range is not known yet
        _check_default_subnet(options.ipalloc_default_subnet, options.ipalloc_range)
    if options.cni and options.socket != DEFAULT_SOCKET:
        raise FlagError("cni", f"its plugin uses {DEFAULT_SOCKET}; leave --socket out")
    _check_kubernetes(options)
    if options.no_dns and options.dns_listen_address is not None:
        raise FlagError("dns_listen_address", "--no-dns turned the DNS server off")
    _check_listeners(options)


def _check_kubernetes(options: LaunchOptions) -> None:
    if not options.kubernetes:
        for flag in ("no_network_policy", "ip_families", "nodes_behind_nat", "non_masquerade_subnets"):
            if getattr(options, flag):
                raise FlagError(flag, "it applies to Kubernetes only; add --kubernetes or leave it out")
        return
    in_secret = "the password of a Kubernetes cluster is in the Secret tulle"
    conflicts = {
        "password": (options.password is not None, in_secret),
        "invitation": (options.invitation is not None, in_secret),
        "resume": (options.resume, "the peers of a Kubernetes node are the other nodes"),
        "no_dns": (options.no_dns, "pods do not use tulle's DNS, but its address is their default gateway"),
        "ipalloc_range": (options.ipalloc_range is None, "pods need addresses"),
        "container_ipv6": (
            "container_ipv6" in options.given and not options.ipv6_by_default,
            "--ip-families decides whether pods have IPv6",
        ),
        "cni": (options.cni is False, "Kubernetes connects pods with CNI"),
        "socket": (options.socket != DEFAULT_SOCKET, f"the CNI plugin uses {DEFAULT_SOCKET}"),
        "docker_api": (bool(options.docker_api), "a Kubernetes node connects only pods"),
    }
    for flag, (is_in_conflict, reason) in conflicts.items():
        if is_in_conflict:
            raise FlagError(flag, f"{reason}; leave this option or --kubernetes out")


def _check_default_subnet(subnet: IPv4Network | None, whole: IPv4Network) -> None:
    if subnet is None:
        return
    if not subnet.subnet_of(whole):
        raise FlagError("ipalloc_default_subnet", f"{subnet} is not inside the range {whole}")
    if subnet.prefixlen > 30:
        raise FlagError("ipalloc_default_subnet", f"{subnet} has no room for containers; use /30 or larger")


def _check_listeners(options: LaunchOptions) -> None:
    """Raise FlagError if two flags use the same address."""
    mesh_port = TcpAddress(ip_address(options.host or "::"), options.port)
    taken: list[tuple[str, ListenAddress | str]] = [("port", mesh_port), ("socket", options.socket)]
    for flag in ("http_addr", "status_addr", "metrics_addr"):
        address = getattr(options, flag)
        if address is None:
            continue
        for other_flag, other_address in taken:
            if _clash(address, other_address):
                raise FlagError(flag, f"{address} is taken by --{other_flag.replace('_', '-')}")
        taken.append((flag, address))


def _clash(listener: ListenAddress, other: ListenAddress | str) -> bool:
    if isinstance(listener, TcpAddress) and isinstance(other, TcpAddress):
        everywhere = listener.host.is_unspecified or other.host.is_unspecified
        return listener.port == other.port and (everywhere or listener.host == other.host)
    return str(listener) == str(other)
