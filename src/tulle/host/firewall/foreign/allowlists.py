"""Finds the allowlists in the host's own firewall, which tulle's accept rules must not defeat.

An administrator may allow the mesh port for some sources only (`ufw allow from PEER to any port 6783`), or
allow containers only some destinations, and rely on the default deny for all others. Where there is such a
list, tulle adds no accept rule for that traffic (``AcceptedTraffic``), and reports the rules that the list
lacks.

The lists are found by evaluating sample packets. A ``Packet`` has only some fields, so ``rule.matches`` is
True, False, or None if the result depends on a missing field. Its addresses and ports are ranges of numbers
(``single`` makes a range of one). ``UNLISTED`` has a sample address that no allowlist has, by IP version. The
uplink is the interface of the route to the internet; ``ANY_UPLINK`` if there is no such route.

Functions block, and raise OSError.
"""

from collections.abc import Collection, Iterator, Sequence
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import NamedTuple

from tulle.host.firewall.bridge_kinds import local_bridges
from tulle.host.firewall.foreign import default_deny
from tulle.host.firewall.foreign.blocked_traffic import INTERNET_ADDRESS, new_connection, route_to
from tulle.host.firewall.foreign.foreign_rules import (
    ANY_UPLINK,
    FAMILIES_OF,
    UNLISTED,
    BaseChain,
    Condition,
    Field,
    ForeignRule,
    ForeignTable,
    Packet,
    Place,
    Value,
    Verdict,
    single,
    subnet_of,
)
from tulle.host.firewall.foreign.legacy_iptables import LegacyTable
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.netlink import interfaces
from tulle.problems import Code, Problem, limited

_UNLISTED_DESTINATIONS = {4: (UNLISTED[4], "10.255.255.254"), 6: (UNLISTED[6], "fdff::fffe")}
"""Sample destinations that an allowlist is unlikely to have, by IP version. The second of each pair is
private, to detect lists that allow everything but private addresses.
"""
_UNLISTED_PORT = 9  # a sample port that an allowlist is unlikely to have
_DOCKER_BRIDGE, _PODMAN_BRIDGE = "docker0", "podman0"
_DOCKER_CONTAINER = {4: "172.17.0.2", 6: "fd00::2"}  # the source of sample packets from docker0
_ENGINE_SUBNETS = tuple(map(ip_network, ("172.17.0.0/16", "10.88.0.0/16", "fd00::/8")))
"""The defaults of Docker and Podman, whose bridges may not exist yet, and the private IPv6 addresses."""
_MAX_PORTS = 4
"""A rule for a longer range of ports is not taken for an allowlist of the mesh port."""
_MAX_HOSTS = 32  # how many other hosts are checked against the mesh port's allowlist
_MAX_SHOWN = 3  # how many of the missing hosts are listed


class _Deny(NamedTuple):
    """A default deny, and the base chain from which packets of an IP version reach it."""

    table: ForeignTable
    base: BaseChain
    place: Place  # the chain and position of the deny itself, which the base chain may reach through jumps
    version: int

    def __str__(self) -> str:
        return self.table.chain_name(self.base.name)

    @property
    def has_our_rules(self) -> bool:
        return any(rule.is_ours for rule in self.table.chains.get(self.place.chain, ()))

    @property
    def is_ufw(self) -> bool:
        return any(place.chain.startswith("ufw") for place, _ in self.table.reachable(self.base.name))

    def accepts(self) -> list[ForeignRule]:
        return [rule for _, rule in self.table.reachable(self.base.name) if rule.verdict is Verdict.ACCEPT]

    def insertion(self, for_iptables: str, for_nft: str) -> str:
        """The shell command that inserts a rule at the start of the chain with the default deny."""
        table, chain = self.table, self.place.chain
        if isinstance(table, LegacyTable):
            return f"{table.command} -I {chain} {for_iptables}"
        if table.name == "filter" and table.family != "inet" and self.base.name.isupper():  # of iptables-nft
            return f"{table.family}tables -I {chain} {for_iptables}"
        return f"nft insert rule {table.chain_name(chain)} {for_nft}"

    def admission(self, source: str, port: int, protocol: str) -> str:
        """The command that accepts a port for a source, in the tool that manages this firewall."""
        version, nft_family = (6, "ip6") if ":" in source else (4, "ip")
        if self.is_ufw:
            return f"ufw allow from {source} to any port {port}"
        if self.table.name == "firewalld":
            rule = f"rule family=ipv{version} source address={source} port port={port} protocol={protocol}"
            option = f"--add-rich-rule='{rule} accept'"
            return f"firewall-cmd {option} && firewall-cmd --permanent {option}"
        return self.insertion(
            f"-s {source} -p {protocol} --dport {port} -j ACCEPT",
            f"{nft_family} saddr {source} {protocol} dport {port} accept",
        )


class Allowlists:
    """The allowlists in these ``tables``. ``networks``: the container networks for which this host forwards.

    The constructor sets two results:

    - ``mesh_port``: the name of a chain that accepts the mesh port only for some sources; "" if there is
      none. tulle then adds no accept rule for that port, for any protocol or IP version.
    - ``egress``: the names of the forward chains that let containers reach only some destinations.
    """

    def __init__(
        self, tables: Sequence[ForeignTable], config: FirewallConfig, networks: Collection[IPv4Network]
    ) -> None:
        self._tables, self._config, self._networks = tables, config, networks
        self._uplink = _interface_to(INTERNET_ADDRESS)  # for IPv4
        self._uplinks = {4: self._uplink, 6: _interface_to(ip_address(UNLISTED[6]))}
        if self._uplinks[6] == ANY_UPLINK:  # no IPv6 route yet
            self._uplinks[6] = self._uplink
        self.mesh_port = next(self._lists_of_sources(), "")
        ipv4_denies = [] if config.has_pods else self._lists_of_destinations(4)
        # iptables has a table for each IP version, and a list for IPv4 must not leave IPv6 open. So a list
        # for IPv4 also applies to the chain with the same name in the IPv6 table.
        ipv4_chains = frozenset(
            table.chain_name(deny.base.name)
            for deny in ipv4_denies
            for table in tables
            if table is deny.table or (deny.table.family == "ip" and _is_ipv6_twin(table, deny.table))
        )
        ipv6_denies = [] if config.has_pods else self._lists_of_destinations(6)
        self.egress = ipv4_chains | {str(deny) for deny in ipv6_denies}
        self._egress_denies = ipv4_denies + [deny for deny in ipv6_denies if str(deny) not in ipv4_chains]
        """The default denies that follow an egress allowlist; one for each list."""

    def admission(self, source: str, with_vxlan: bool = False) -> str:
        """The shell command that adds a source to the mesh port's allowlist; "" if none is needed.

        ``source`` may be a placeholder instead of an address. It is then treated as an unlisted IPv4 address.
        ``with_vxlan``: the source also needs the port of unencrypted tunnels.
        """
        try:
            address = ip_address(source)
            link = _interface_to(address)
        except ValueError:
            address, link = ip_address(UNLISTED[4]), self._uplink
        client: Packet = {Field.SOURCE: single(int(address)), Field.INCOMING: link}
        ports, commands = [(protocol, self._config.port) for protocol in default_deny.PROTOCOLS], list[str]()
        if with_vxlan:
            ports.append(("udp", self._config.port + 1))
        for protocol, port in ports if self.mesh_port else ():
            packet = {**new_connection(protocol, port, address.version), **client}
            denies = (deny for deny in self._denies("input", packet) if deny.table.drops(deny.base, packet))
            commands += (deny.admission(source, port, protocol) for deny in denies)
        return " && ".join(dict.fromkeys(commands))

    def problems(self, hosts: Sequence[str]) -> list[Problem]:
        """What the lists lack. ``hosts``: the addresses of other hosts."""
        addresses = dict.fromkeys(host.partition("%")[0] for host in hosts[:_MAX_HOSTS])
        missing = {address: command for address in addresses if (command := self.admission(address))}
        denies = [deny for deny in self._egress_denies if deny.has_our_rules and self._networks]
        return [*self._unlisted_hosts(missing), *self._unlisted_bridge(denies)]

    # The mesh port

    def _lists_of_sources(self) -> Iterator[str]:
        """The chains with a rule that accepts the mesh port for some addresses or interfaces.

        The port and the sources can be in different chains, as with firewalld's zones.
        """
        port = self._config.port
        packet: Packet = {Field.PORT: single(port)}
        unlisted: Packet = {Field.SOURCE: _address(UNLISTED[4]), Field.INCOMING: self._uplink}
        for table in self._tables:
            # The chains to visit, and whether the jumps there have selected the port, and some sources.
            paths = [(base.name, False, False) for base in table.base_chains if base.hook == "input"]
            for chain, had_port, had_sources in paths:  # the loop appends to the list
                for rule in table.rules(chain):
                    if rule.matches(packet) is False:
                        continue
                    has_port = had_port or _lists_port(rule, port)
                    excludes_unlisted = rule.matches(unlisted) is False
                    has_sources = had_sources or excludes_unlisted
                    if rule.verdict is Verdict.ACCEPT and has_port and has_sources:
                        yield table.chain_name(chain)
                    elif rule.target and (rule.target, has_port, has_sources) not in paths:
                        paths.append((rule.target, has_port, has_sources))

    def _unlisted_hosts(self, missing: dict[str, str]) -> list[Problem]:
        """``missing``: for each host address that the list lacks, the command that adds it."""
        facts = f"{self.mesh_port} allows port {self._config.port} only for some sources, and not for"
        problems = (
            Problem(Code.HOST_NOT_ALLOWED, f"{facts} the host at {address}", f"run `{command}`")
            for address, command in missing.items()
        )
        return limited(problems, _MAX_SHOWN, "hosts are not on the firewall's allowlist", "add these first")

    # Egress

    def _outwards(self, version: int, destination: str) -> Packet:
        """A sample packet that opens a connection through the uplink."""
        packet = new_connection("tcp", _UNLISTED_PORT, version)
        return {**packet, Field.OUTGOING: self._uplinks[version], Field.DESTINATION: _address(destination)}

    def _lists_of_destinations(self, version: int) -> list[_Deny]:
        """The default denies that follow an egress allowlist.

        A sample container on docker0 reaches such a deny, but earlier rules accept some destinations.
        """
        container: Packet = {
            Field.INCOMING: _DOCKER_BRIDGE,
            Field.SOURCE: _address(_DOCKER_CONTAINER[version]),
        }
        packets = ({**self._outwards(version, to), **container} for to in _UNLISTED_DESTINATIONS[version])
        denies = {str(deny): deny for packet in packets for deny in self._denies("forward", packet)}
        return [deny for deny in denies.values() if self._egress_rules(deny)]

    def _egress_rules(self, deny: _Deny) -> list[ForeignRule]:
        """The entries of the egress allowlist before this deny: rules that accept some destinations or ports.

        A rule without a direction, such as `ufw route allow 80/tcp`, is usually meant for inbound
        connections. Unless its destination is behind the uplink, it is an entry only if all of these hold:

        - Docker's bridge exists, so its containers have no other egress either.
        - No other rule accepts all egress of some interface or subnet.
        - The deny is for IPv4. For IPv6, a missing rule of that kind proves nothing, because Docker writes no
          IPv6 rules while its bridge has no IPv6 address.
        """
        version = deny.version
        outwards = {Field.FAMILY: f"ipv{version}", Field.OUTGOING: self._uplinks[version], Field.STATE: "new"}
        rules = [
            rule
            for rule in deny.accepts()
            if rule.matches(outwards) is not False
            and not any(self._excludes_egress(condition, version) for condition in rule.conditions)
        ]
        selective = [rule for rule in rules if _limits_destination(rule)]
        accepts_all_egress = any(_has_direction(rule) and not _limits_destination(rule) for rule in rules)
        all_are_entries = (
            version == 4
            and selective
            and not accepts_all_egress
            and interfaces.index_of(_DOCKER_BRIDGE) is not None
        )
        if all_are_entries:
            return selective
        return [rule for rule in selective if self._is_outbound(rule, version)]

    def _is_outbound(self, rule: ForeignRule, version: int) -> bool:
        """Whether a rule has a direction, or else a destination that the host reaches through its uplink.

        A rule for a LAN behind this host has neither.
        """
        if _has_direction(rule):
            return True
        destinations = (condition for condition in rule.conditions if condition.field is Field.DESTINATION)
        return any(self._may_be_behind_uplink(condition, version) for condition in destinations)

    def _may_be_behind_uplink(self, destination: Condition, version: int) -> bool:
        """Whether the host reaches one of these subnets through its uplink. True if they are not known."""
        subnets = _subnets(destination)
        if not subnets:
            return True
        middles = (subnet[subnet.num_addresses // 2] for subnet in subnets)  # one sample address of each
        links = map(_interface_to, middles)
        return any(link in (self._uplinks[version], ANY_UPLINK) for link in links)

    def _excludes_egress(self, condition: Condition, version: int) -> bool:
        """Whether a condition shows that its rule is not about containers' egress over this IP version.

        Such a condition selects packets from other machines, packets to this host's containers and VMs, or
        addresses of the other IP version.
        """
        if condition.field is Field.INCOMING:
            bridges = [name for name in self._local if isinstance(name, str)]
            if condition.matches({Field.INCOMING: self._uplink}):  # it selects packets from other machines
                return True
            return all(condition.matches({Field.INCOMING: bridge}) is False for bridge in bridges)
        if condition.field not in (Field.SOURCE, Field.DESTINATION):
            return False
        of_any_version = _subnets(condition)
        if not of_any_version:  # its addresses are not known
            return False
        # If all are of the other IP version, this list is empty, and both tests below exclude the rule.
        subnets = [subnet for subnet in of_any_version if subnet.version == version]
        local = [subnet for subnet in self._local if not isinstance(subnet, str)]
        if condition.field is Field.SOURCE:  # excluded if no source can be a container or VM of this host
            return not any(subnet.overlaps(own) for subnet in subnets for own in (*local, *_ENGINE_SUBNETS))
        # A destination is excluded if all its subnets are inside local bridges' subnets.
        return all(any(subnet[0] in own and subnet[-1] in own for own in local) for subnet in subnets)

    @cached_property
    def _local(self) -> set[str | IPv4Network | IPv6Network]:
        """The names and the subnets of the bridges for this host's containers and VMs."""
        inside = self._config.gateway.inside if self._config.gateway is not None else None
        names = self._config.bridge, _DOCKER_BRIDGE, _PODMAN_BRIDGE
        return {*names, *self._networks, *local_bridges(), *filter(None, [inside])}

    def _unlisted_bridge(self, denies: Sequence[_Deny]) -> list[Problem]:
        """A problem for each egress allowlist that has no entry for tulle's containers."""
        bridge, problems = self._config.bridge, []
        for deny in denies:
            # In a table for both IP versions, a list for IPv6 also removes tulle's accept rule for IPv4. So
            # such a table is checked for IPv4.
            version = 6 if deny.table.family == "ip6" else 4
            if self._blocks_containers(deny, version):
                family = "ip6" if version == 6 else "ip"
                command = deny.insertion(
                    f"-i {bridge} -d DESTINATION -j ACCEPT",
                    f"iifname {bridge} {family} daddr DESTINATION accept",
                )
                if deny.is_ufw:
                    command = f"ufw route allow in on {bridge} to DESTINATION"
                facts = f"{deny} allows only some egress, and none for tulle's containers"
                problems.append(Problem(Code.EGRESS_NOT_ALLOWED, facts, f"to allow some, run `{command}`"))
        return problems

    def _blocks_containers(self, deny: _Deny, version: int) -> bool:
        """Whether an egress allowlist leaves tulle's containers no destination of this IP version."""
        from_bridge: Packet = {Field.INCOMING: self._config.bridge}
        packets = [from_bridge]
        if version == 4:  # one sample from each container network, with its last address as the source
            packets = [{**from_bridge, Field.SOURCE: single(int(network[-1]))} for network in self._networks]
        entries = self._egress_rules(deny._replace(version=version))
        if any(entry.matches(packet) is not False for entry in entries for packet in packets):
            return False
        if version == deny.version:
            return True
        # A deny that was found for the other IP version may not drop this version's packets.
        outwards = self._outwards(version, UNLISTED[version])
        return all(deny.table.drops(deny.base, {**outwards, **packet}) for packet in packets)

    def _denies(self, hook: str, packet: Packet) -> Iterator[_Deny]:
        """The default denies that this packet reaches without tulle's rules."""
        for table in self._tables:
            for base in table.base_chains if table.family in FAMILIES_OF[packet[Field.FAMILY]] else ():
                if base.hook == hook and (place := _default_deny_of(table, base, packet)) is not None:
                    yield _Deny(table, base, place, 6 if packet[Field.FAMILY] == "ipv6" else 4)


def _interface_to(address: IPv4Address | IPv6Address) -> str:
    """The interface of the route to an address; ``ANY_UPLINK`` if there is none."""
    interface, _source = route_to(address)
    return interface


def _address(text: str) -> Value:
    return single(int(ip_address(text)))


def _subnets(condition: Condition) -> list[IPv4Network | IPv6Network]:
    """The subnets that a condition selects; empty if it is negated, or uses a named set."""
    return [subnet_of(span) for span in condition.values if isinstance(span, range) and not condition.negated]


def _is_ipv6_twin(table: ForeignTable, of: ForeignTable) -> bool:
    return (type(table), table.family, table.name) == (type(of), "ip6", of.name)


def _limits_destination(rule: ForeignRule) -> bool:
    """Whether a rule has a condition on the destination address or port."""
    return any(condition.field in (Field.DESTINATION, Field.PORT) for condition in rule.conditions)


def _has_direction(rule: ForeignRule) -> bool:
    """Whether a rule shows if it is for inbound or outbound connections."""
    fields = Field.SOURCE, Field.INCOMING, Field.OUTGOING
    return any(condition.field in fields for condition in rule.conditions)


def _lists_port(rule: ForeignRule, port: int) -> bool:
    """Whether a rule mentions this port, alone or in a short range."""
    spans = (
        span for condition in rule.conditions if condition.field is Field.PORT for span in condition.values
    )
    return any(isinstance(span, range) and port in span and len(span) <= _MAX_PORTS for span in spans)


def _default_deny_of(table: ForeignTable, base: BaseChain, packet: Packet) -> Place | None:
    """The default deny that a packet reaches, or None.

    A rule that may or may not match is skipped, unless it is a return.
    """
    denies = {deny.place for deny in default_deny.find(table, base)}

    def walk(chain: str) -> Place | Verdict:
        """The default deny that the packet reaches from this chain, or else the chain's verdict."""
        for position, rule in enumerate(table.rules(chain)):
            matches = rule.matches(packet)  # None: unknown
            if matches is None and rule.verdict is Verdict.RETURN:  # such as ufw's rule for local addresses
                return Verdict.RETURN
            if not matches or rule.verdict in (Verdict.LOG, Verdict.NONE):
                continue
            if Place(chain, position) in denies:
                return Place(chain, position)
            result = walk(rule.target) if rule.target else rule.verdict
            continues_here = result is Verdict.RETURN and rule.verdict is Verdict.JUMP  # unlike after a goto
            if not continues_here:
                return result
        end = Place(chain, len(table.rules(chain)))
        return end if end in denies else Verdict.RETURN

    result = walk(base.name) if denies else None
    return result if isinstance(result, Place) else None
