"""The questions. Each function sets up containers at a site, and yields titles with functions that answer.

An empty answer means "not yet". Answers contain nothing that is particular to a site.
"""

import errno
import socket
from collections.abc import Callable, Iterator
from functools import partial
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from comparison.sites import Site, outcome
from lab import wait_until
from lab.engine_image import DNSMASQ, HOST_LIBRARIES
from lab.engines import IMAGE

Question = tuple[str, Callable[[], str]]

EXTERNAL_NAME = "outside.example"
OTHER_SERVER = "10.99.0.54"
"""A DNS server that is in no container's resolv.conf."""
OUTSIDE_6 = "fd99::53"
_GATEWAY = "$(ip route | awk '/default/ {print $3; exit}')"
_MAC = "00:00:5e:00:53:07"


def _pings(target: str, options: str = "-4") -> str:
    return f"ping {options} -c1 -W2 {target} >/dev/null && echo yes"


def _succeeds(script: str) -> str:
    return f"if {script} >/dev/null; then echo yes; else echo no; fi"


def _asker(site: Site, container: str, **generic: str) -> Callable[[str], Callable[[], str]]:
    """Makes answers from scripts in a container. ``generic``: words, and the texts that they replace."""

    def answer(script: str) -> str:
        text = site.here.shell(container, script)
        for word, particular in generic.items():
            text = text.replace(particular, word)
        return text

    return lambda script: lambda: answer(script)


def _fixed(answer: str) -> Callable[[], str]:
    return lambda: answer


def plain_network(site: Site) -> Iterator[Question]:
    """A network without options."""
    network, client, peer = site.network("plain"), site.name("client"), site.name("peer")
    names = "--network-alias", f"{peer}-alias", "--hostname", f"{peer}-host"
    short_id = site.there.start(peer, "--network", network, *names)[:12]
    site.here.start(client, "--network", network, "--dns", site.outside, "--dns-search", "corp.example")
    own = site.here.endpoint(client, network)
    first = IPv4Interface((own["IPAddress"], own["IPPrefixLen"])).network[1]
    ask = _asker(site, client, NAME=peer, NETWORK=network)
    yield "Interfaces", ask("ls /sys/class/net")
    yield "IPv6 address", ask(_succeeds("ip -6 address show scope global | grep inet6"))
    yield "Broadcast address", ask("ip -o -4 address show eth0 | grep -c brd")
    yield "MTU", ask("cat /sys/class/net/eth0/mtu")
    yield "Own host name", ask(f"hostname -i | grep -qw {own['IPAddress']} && echo yes")
    yield "Own line in /etc/hosts", ask(f"grep -c '^{own['IPAddress']}\\s.*'$(hostname) /etc/hosts")
    yield "Default gateway", ask(f"echo {_GATEWAY} | sed 's/^{first}$/first address/'")
    yield "The gateway responds", ask(_pings(_GATEWAY))
    yield "The host has the subnet's first address", ask(_succeeds(f"ping -c1 -W2 {first}"))
    yield "Search domain", ask("grep -c '^search.* corp.example' /etc/resolv.conf")
    yield "External name", ask(_pings(EXTERNAL_NAME))
    forwarder = site.name("forwarder")
    lookups = f"for n in 1 2; do nslookup -type=a {peer}. {OTHER_SERVER}; done >/tmp/log 2>&1; sleep 999"
    site.here(
        "run",
        "--detach",
        "--name",
        forwarder,
        "--network",
        network,
        "--dns",
        site.outside,
        IMAGE,
        "sh",
        "-c",
        lookups,
    )
    ask_forwarder = _asker(site, forwarder)
    yield "The first queries to another server", ask_forwarder("grep -c NXDOMAIN /tmp/log | grep 2")
    yield "Names resolve beside another server", ask_forwarder(_succeeds(f"timeout 5 wget -qO- {peer}"))
    yield "Own container name", ask(_pings(client))
    yield "Peer by name", ask(f"timeout 5 wget -qO- {peer}")
    yield "Peer by alias", ask(_pings(f"{peer}-alias"))
    yield "Peer by short ID", ask(_pings(short_id))
    yield "Peer by host name", ask(_pings(f"{peer}-host"))
    if site.is_docker:
        yield "Peer by NAME.NETWORK", ask(_pings(f"{peer}.{network}"))
        yield "Name server", ask("grep ^nameserver /etc/resolv.conf")
    address = site.there.endpoint(peer, network)["IPAddress"]
    pointer = f"$(nslookup {address} | sed -n 's/.*name = //p' | head -n 1)"
    yield "Reverse lookup", ask(f"echo {pointer} | cut -d. -f1")
    yield "Domain of reverse lookups", ask(f"echo {pointer} | grep -o tulle.internal || echo none")
    yield "The reverse name resolves back", ask(f"timeout 5 wget -qO- {pointer}")
    yield "A full-size packet", ask(_pings(peer, "-4 -s 1472"))
    yield "MAC address in inspect", ask(f"grep -c {own['MacAddress']} /sys/class/net/eth0/address")
    yield "Gateway in inspect", ask(f"test {_GATEWAY} = '{own['Gateway']}' && echo yes")
    site.there("pause", peer)
    yield "A paused peer", ask(_pings(peer))
    site.there("unpause", peer)
    if site.is_docker:
        sick = site.name("sick")
        site.there.start(sick, "--network", network, "--health-cmd", "false", "--health-interval", "1h")
        yield "A peer that is not healthy", ask(_pings(sick))
        statistics = "stats", "--no-stream", "--format", "{{.NetIO}}", client
        yield "Traffic in stats", lambda: "" if site.here(*statistics).stdout.startswith("0B") else "yes"
    site.here("restart", client)
    is_same = site.here.endpoint(client, network)["IPAddress"] == own["IPAddress"]
    yield "Address after a restart", _fixed("same" if is_same else "new")


def replaced_containers(site: Site) -> Iterator[Question]:
    """A container is removed, and another one starts. Podman's bridge keeps no address."""
    if not site.is_docker:
        return
    network, server, client = site.network("updates"), site.name("api"), site.name("caller")
    site.there.start(client, "--network", network)

    def start(name: str, *options: str) -> str:
        site.here.start(name, "--network", network, *options)
        if site.driver == "tulle":  # a container that is gone before the daemon has seen it has no successor
            wait_until(lambda: site.here.host.knows(f"{name}.{network}"), what=f"{name} has its name")
        return str(site.here.endpoint(name, network)["IPAddress"])

    def replace(name: str, *options: str) -> str:
        before = site.here.endpoint(server, network)["IPAddress"]
        site.here("rm", "--force", server)
        return "same" if start(name, *options) == before else "new"

    request = partial(site.there.shell, client, f"timeout 5 wget -qO- {start(server)} | grep -c {server}")
    yield "A request before an update", request
    yield "Address after an update", _fixed(replace(server, "--network-alias", "extra"))
    yield "A request to the former address", request
    yield "Address after an update outside of Compose, with aliases or a host name", _fixed(replace(server))
    yield "Address of a container that follows an unrelated one", _fixed(replace(site.name("unrelated")))


def declared_addresses(site: Site) -> Iterator[Question]:
    """Compose's ``ipam``, ``labels`` and ``driver_opts`` of a network, and the settings of a service."""
    prefix, client, peer = site.prefix(1), site.name("fixed"), site.name("linked")
    options = ["--subnet", f"{prefix}.0/24", "--gateway", f"{prefix}.1", "--label", "team=shop"]
    if site.is_docker:
        options += ["--aux-address", f"router={prefix}.2", "--attachable"]
        options += ["--opt", "com.docker.network.driver.mtu=1200"]
    else:
        options += ["--opt", "mtu=1200"]
    network = site.network("declared", *options)
    link_local = ["--link-local-ip", "169.254.8.7"] if site.is_docker else []
    site.there.start(peer, "--network", network, "--ip", f"{prefix}.77", *link_local)
    settings = ["--ip", f"{prefix}.10", "--add-host", "printer:192.0.2.9", "--hostname", "box"]
    settings += ["--publish", f"808{site.number}:80"]
    if site.is_docker:
        settings += ["--link", f"{peer}:other", "--domainname", "corp"]
    site.here.start(client, "--network", network, *settings)
    ask = _asker(site, client, SUBNET=prefix, NAME=peer)
    yield "`ipv4_address`", ask(f"ip -o -4 address show | grep -o '{prefix}.10/24'")
    yield "A peer's `ipv4_address`", ask(f"timeout 5 wget -qO- {prefix}.77")
    if site.is_docker:
        yield "`gateway`", ask(_pings(f"{prefix}.1"))
    yield "MTU option", ask("cat /sys/class/net/eth0/mtu")
    yield "`extra_hosts`", ask("awk '/printer/ {print $1}' /etc/hosts")
    yield "Interfaces with `ports`", ask("ls /sys/class/net | grep -v lo")
    yield "eth0 with `ports`", ask(f"ip -o -4 address show eth0 | grep -c '{prefix}.10/24'")
    url = f"{site.here.host.address}:808{site.number}"
    yield (
        "`ports`",
        lambda: site.there.host.run("busybox", "wget", "-qO-", url).stdout.replace(client, "NAME").strip(),
    )
    yield (
        "`labels`",
        lambda: site.here("network", "inspect", "--format", "{{.Labels.team}}", network).stdout.strip(),
    )
    if site.is_docker:
        yield "`links`", ask("timeout 5 wget -qO- other")
        yield "`domainname`", ask("hostname -f")
        dynamic = site.name("dynamic")
        site.here.start(
            dynamic, "--network", network, *(f"--link-local-ip=169.254.8.{last}" for last in (8, 9))
        )
        ask = _asker(site, dynamic)
        yield "`link_local_ips`", ask("ip -o -4 address show | grep -o '169.254.8.[89]'")
        yield "Prefix length of `link_local_ips`", ask("ip address | grep -o '254.8.8/[0-9]*' | cut -d/ -f2")
        yield "A peer's `link_local_ips`", ask(_pings("169.254.8.7"))
        yield "Egress with `link_local_ips`", ask(_pings(site.outside))
        yield "Names resolve with `link_local_ips`", ask(_succeeds(f"timeout 3 wget -qO- {peer}"))
        is_spared = site.here.endpoint(dynamic, network)["IPAddress"] != f"{prefix}.2"
        yield "`aux_addresses`", _fixed("yes" if is_spared else "no")


def _ip_range(site: Site) -> str:
    prefix, client = site.prefix(2), site.name("ranged")
    options = "--subnet", f"{prefix}.0/24", "--ip-range", f"{prefix}.16/28"
    if outcome(lambda: site.network("range", *options)) == "refused":
        return "refused"
    site.here.start(client, "--network", site.name("range"))
    address = IPv4Address(site.here.endpoint(client, site.name("range"))["IPAddress"])
    return "applies" if address in IPv4Network(options[-1]) else "ignored"


def unusual_addresses(site: Site) -> Iterator[Question]:
    """What a network can declare that tulle's own address allocation rules out."""
    yield "`ip_range`", _fixed(_ip_range(site))
    two = "--subnet", f"{site.prefix(3)}.0/24", "--subnet", f"{site.prefix(4)}.0/24"
    yield "Two IPv4 subnets", _fixed(outcome(lambda: site.network("two", *two)))
    prefix, client = site.prefix(5), site.name("routed")
    network = site.network("router", "--subnet", f"{prefix}.0/24", "--gateway", f"{prefix}.254")
    site.here.start(client, "--network", network)
    yield "The host has any other `gateway`", _asker(site, client)(_succeeds(f"ping -c1 -W2 {prefix}.254"))
    with_mac = site.name("mac"), "--network", network, "--mac-address", _MAC
    yield "`mac_address`", _fixed(outcome(lambda: site.here.start(*with_mac)))


def internal_network(site: Site) -> Iterator[Question]:
    """``internal: true``, and a second network for a running container."""
    network, client, peer = site.network("inner", "--internal"), site.name("inside"), site.name("store")
    site.there.start(peer, "--network", network)
    site.here.start(client, "--network", network)
    ask = _asker(site, client, NAME=peer)
    yield "`internal`: peers", ask(f"timeout 5 wget -qO- {peer}")
    yield "`internal`: no egress", ask(f"ping -c1 -W1 {site.outside} >/dev/null || echo yes")
    server, asker = site.name("dnsmasq"), site.name("resolving")
    site.there(
        "run",
        "--detach",
        "--name",
        server,
        "--network",
        network,
        *(f"--volume={mount}" for mount in HOST_LIBRARIES),
        IMAGE,
        *DNSMASQ,
        "--address=/nas.lan/192.0.2.9",
    )
    address = site.there.endpoint(server, network)["IPAddress"]
    yield "`internal`: a DNS server", ask(f"nslookup -type=a nas.lan. {address} | grep -o 192.0.2.9")
    if site.is_current_docker:  # older engines and Podman forward nothing on their internal networks
        site.here.start(asker, "--network", network, "--dns", address)
        yield "`internal`: `dns`", _asker(site, asker)("nslookup -type=a nas.lan. | grep -o 192.0.2.9")
    outer = site.network("outer")
    site.here("network", "connect", outer, client)
    yield "Interfaces after connect", ask("ls /sys/class/net")
    yield "Egress after connect", ask(_pings(site.outside))
    site.here("network", "disconnect", outer, client)
    yield "Interfaces after disconnect", ask("ls /sys/class/net")
    yield "Peers after disconnect", ask(f"timeout 5 wget -qO- {peer}")
    sidecar = site.name("sidecar")
    site.here("run", "--detach", "--name", sidecar, "--network", f"container:{client}", IMAGE, "sleep", "999")
    yield "`network_mode: service`", _asker(site, sidecar, NAME=peer)(f"timeout 5 wget -qO- {peer}")


def ipv6_network(site: Site) -> Iterator[Question]:
    """``enable_ipv6`` with a subnet, and ``ipv6_address``."""
    prefix, client, peer = f"fd00:{site.number}::", site.name("six"), site.name("sixth")
    # Docker 26 and earlier have no default pool for IPv6.
    pool = ["--subnet", f"fd01:{site.number}::/64"] if site.is_docker and not site.is_current_docker else []
    network = site.network("dual", "--ipv6", *pool)
    site.there.start(peer, "--network", network)
    site.here.start(client, "--network", network)
    yield "`enable_ipv6`", _asker(site, client)(_pings(peer, "-6"))
    subnets = "--ipv6", "--subnet", f"{prefix}/64", "--subnet", f"{site.prefix(6)}.0/24"
    fixed = site.name("chosen")
    answer = outcome(
        lambda: site.here.start(fixed, "--network", site.network("own", *subnets), "--ip6", f"{prefix}77")
    )
    yield "`ipv6_address`", _fixed(answer)


def ipv6_clients(site: Site) -> Iterator[Question]:
    """An external IPv6 client of published ports."""
    if not site.is_docker:
        return
    client, address = site.outside_client, f"fd99::{site.here.host.number}"

    def connect(port: int, family: int = socket.AF_INET6) -> str:
        with client.socket(family, socket.SOCK_STREAM) as end:
            end.settimeout(5)
            error = end.connect_ex(
                (address if family == socket.AF_INET6 else str(site.here.host.address), port)
            )
        return {0: "served", errno.ECONNREFUSED: "refused"}.get(error, "")

    port, is_bridge = 8090 + site.number, site.driver == "bridge"
    options = ["--subnet", f"{site.prefix(7)}.0/24", *([] if is_bridge else ["--opt", "tulle.ipv6=false"])]
    publishing = f"--publish={port}:80" if is_bridge else f"--label=tulle.publish={port}:80"
    site.here.start(site.name("four"), "--network", site.network("four", *options), publishing)
    yield "IPv4 clients of a published port", lambda: connect(port, socket.AF_INET).replace("refused", "")
    yield "IPv6 clients of `tulle.publish` without IPv6", lambda: connect(port)
    if site.is_current_docker:  # older engines hide IPv6 clients on their bridges, too
        port = 8100 + site.number
        script = r"printf '#!/bin/sh\necho; echo $REMOTE_ADDR' >/cgi-bin/who; chmod +x /cgi-bin/who"
        settings = "--name", site.name("mail"), "--network", site.name("dual"), "--publish", f"{port}:80"
        site.here("run", "--detach", *settings, IMAGE, "sh", "-c", f"mkdir /cgi-bin; {script}; httpd -f -h /")
        fetch = "busybox", "wget", "-qO-", f"http://[{address}]:{port}/cgi-bin/who"
        yield (
            "IPv6 clients of `ports`",
            lambda: client.run(*fetch, check=False).stdout.count(OUTSIDE_6) * "seen",
        )


def bridge_options(site: Site) -> Iterator[Question]:
    """Docker's ``driver_opts`` for bridges."""
    if site.is_docker:
        option = "--opt", "com.docker.network.bridge.enable_icc=false"
        yield "Bridge options that restrict traffic", _fixed(outcome(lambda: site.network("apart", *option)))
        named = "--opt", f"com.docker.network.bridge.name=br-named{site.number}"
        yield "The name of the bridge", _fixed(outcome(lambda: site.network("named", *named)))
    if site.is_current_docker:
        only_ipv6 = "--ipv4=false", "--ipv6"
        yield "`enable_ipv4: false`", _fixed(outcome(lambda: site.network("without", *only_ipv6)))


def endpoint_settings(site: Site) -> Iterator[Question]:
    """``interface_name``, ``gw_priority`` and the ``driver_opts`` of an endpoint."""
    if site.is_docker and not site.is_current_docker:
        return
    first, second, client = site.network("first"), site.network("second"), site.name("both")
    if site.is_docker:
        option = "driver-opt=com.docker.network.endpoint."
        sysctl = f"{option}sysctls=net.ipv4.conf.IFNAME.log_martians=1"
        networks = f"name={first},{sysctl}", f"name={second},gw-priority=9,{option}ifname=uplink"
    else:
        networks = first, f"{second}:interface_name=uplink"
    site.here.start(client, *(f"--network={network}" for network in networks))
    ask = _asker(site, client)
    yield "`interface_name`", ask("ls /sys/class/net")
    if site.is_docker:
        yield "`gw_priority`", ask(f"ip route get {site.outside} | grep -o 'dev [a-z0-9]*'")
        yield "Sysctls of an endpoint", ask("cat /proc/sys/net/ipv4/conf/eth0/log_martians")
        yield from _beside_a_bridge(site, second)
        yield from _on_many_networks(site)


def _on_many_networks(site: Site) -> Iterator[Question]:
    """The seventh and the eighth network have the highest priorities, and remain when the others go."""
    prefixes = [f"10.61.{site.number}{number}" for number in range(8)]
    networks = [site.network(f"many{prefix[-1]}-", "--subnet", f"{prefix}.0/24") for prefix in prefixes]
    client = site.name("many")
    site.here.start(client, *(f"--network={network}" for network in networks[:6]))
    for priority, network in enumerate(networks[6:], 1):
        site.here("network", "connect", f"--gw-priority={priority}", network, client)
    ask, source = _asker(site, client), f"ip route get {site.outside} | grep -c 'src {{}}\\.'"
    yield "`gw_priority` of the eighth network", ask(source.format(prefixes[7]))
    site.here("restart", client)
    yield "`gw_priority` of eight networks after a restart", ask(source.format(prefixes[7]))
    for network in (*networks[:6], networks[7]):
        site.here("network", "disconnect", network, client)
    yield "Egress with only the seventh network", ask(_pings(site.outside))


def _beside_a_bridge(site: Site, network: str) -> Iterator[Question]:
    """A running container on a bridge is connected to a network with a higher priority, without IPv6."""
    client = site.name("late")
    site.here.start(client)
    without_ipv6 = "com.docker.network.endpoint.sysctls=net.ipv6.conf.IFNAME.disable_ipv6=1"
    site.here("network", "connect", "--gw-priority=5", f"--driver-opt={without_ipv6}", network, client)
    ask = _asker(site, client)
    yield "`gw_priority` beside a bridge", ask(f"ip route get {site.outside} | grep -o 'dev eth1'")
    yield "Egress beside a bridge", ask(_pings(site.outside))
    yield "`disable_ipv6` of an endpoint", ask("cat /proc/sys/net/ipv6/conf/eth1/disable_ipv6")


ALL = (
    plain_network,
    replaced_containers,
    declared_addresses,
    unusual_addresses,
    internal_network,
    ipv6_network,
    ipv6_clients,
    bridge_options,
    endpoint_settings,
)
