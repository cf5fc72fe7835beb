"""The catalog of problems: each code with its severity, its meaning and its usual remedy.

Operators alert on codes and silence them, so a released code keeps its name. ``docs/reference/problems.md``
is generated from this file.
"""

from enum import Enum, StrEnum, unique

from tulle.remedies import REJOIN


class Severity(StrEnum):
    """How urgent a problem is.

    ``ERROR``: traffic or new containers fail. ``WARNING``: something is degraded or not in effect. ``INFO``:
    something that an operator may have intended, such as an open port or maintenance.
    """

    ERROR = "error"
    WARNING = "warning"
    INFO = "info"


@unique
class Code(Enum):
    """A kind of problem. Users see ``HOST_DRAINED`` as ``host-drained``.

    Each value is the severity, the meaning and the usual remedy. Both texts are written for users. "The
    message" in them is the problem's line in ``tulle status``, which has the details of the case.
    """

    def __init__(self, severity: Severity, meaning: str, remedy: str) -> None:
        self.severity = severity
        self.meaning = meaning
        self.remedy = remedy

    def __str__(self) -> str:
        return self.name.lower().replace("_", "-")

    # -- This host ------------------------------------------------------------------------------------------

    STATE_UNWRITABLE = (
        Severity.ERROR,
        "The state directory cannot be written, so no new address or DNS name is assigned.",
        "Free disk space, or make the directory writable. The daemon recovers by itself.",
    )
    STATE_DAMAGED = (
        Severity.WARNING,
        "At its start, the daemon found its state damaged or missing.",
        "Check that the networks and settings are complete, then restart the daemon to clear the message.",
    )
    STATE_MOVED = (
        Severity.INFO,
        "The state was written on another machine: it was restored, moved or cloned.",
        "After a restore or a move, keep the previous machine off until this note ends, usually after an"
        " hour; otherwise this machine stops. On a host without other hosts, the note ends at the daemon's"
        f" next start. On a clone, {REJOIN}.",
    )
    SERVICE_DISABLED = (
        Severity.INFO,
        "The service runs, but does not start at boot.",
        "Run `tulle up`, unless something else starts the service.",
    )
    SAFEGUARD_UNWRITABLE = (
        Severity.WARNING,
        "A file that keeps encryption or rules in force after a boot or a loss of state cannot be written.",
        "Make the directory in the message writable.",
    )
    HOST_OVERLOADED = (
        Severity.WARNING,
        "The daemon often waits for a CPU, which delays connections and DNS answers.",
        "Move containers to another host, or limit their CPU time.",
    )
    DISK_SLOW = (
        Severity.INFO,
        "Writes to the state directory are slow. Each start of a container waits for at least one.",
        "Reduce the load on that disk, or move the state directory to a faster one.",
    )
    CLOCK_DIFFERS = (
        Severity.WARNING,
        "A host's clock differs from the other hosts' by a minute or more, so applications may reject"
        " certificates and logins. The health check and the metrics do not have this problem.",
        "Synchronize the clock with NTP. `timedatectl` shows its state.",
    )
    SETTING_UNAPPLIED = (
        Severity.WARNING,
        "A label, driver option or setting is not in effect.",
        "Correct it as the message says. To change a label, recreate the container.",
    )
    SETTING_IGNORED = (
        Severity.INFO,
        "A network has an option for Docker's bridge device, or a container has a second address on `eth1`.",
        "For the option, change firewall rules that refer to that device: tulle does not create it. The"
        " second address matters only if an application announces it; then follow the message.",
    )
    NETWORK_NOT_ISOLATED = (
        Severity.INFO,
        "A Compose network has `ipam: {driver: tulle}`, which makes it a part of the shared network.",
        "Unless that is intended, run `docker compose down`, remove the setting, and start the project.",
    )
    HOST_NETWORK_LIMITED = (
        Severity.INFO,
        "A service with `network_mode: host` cannot reach its project's isolated networks on other hosts.",
        "If it needs those containers, run them on its host, or publish their ports.",
    )
    HOST_DRAINED = (
        Severity.INFO,
        "A host is drained: other backends and egress gateways get the new connections.",
        "Run `tulle drain --undo HOST` after the maintenance.",
    )

    # -- Kernel and firewall --------------------------------------------------------------------------------

    KERNEL_UNREADABLE = (
        Severity.ERROR,
        "The daemon cannot read links, routes or firewall rules, so it cannot repair them.",
        "Remove the cause in the message, often a limit on memory, files or threads.",
    )
    REPAIR_FAILED = (
        Severity.ERROR,
        "A link, route, sysctl, firewall rule or file is wrong or blocked, and the daemon cannot restore it.",
        "Remove the cause in the message. The daemon keeps trying.",
    )
    REPAIR_PAUSED = (
        Severity.ERROR,
        "Another process keeps changing one of tulle's kernel objects, so the daemon repairs it less often.",
        "Configure that process, often a network manager or firewall, to leave tulle's objects alone.",
    )
    FIREWALL_RULE_BLOCKS = (
        Severity.WARNING,
        "An explicit rule in this host's firewall drops traffic that tulle needs.",
        "Delete the rule in the message, or accept that traffic before it.",
    )
    PACKETS_LOST = (
        Severity.WARNING,
        "This host's firewall drops containers' replies, fails their reverse path, or changes tulle's marks.",
        "Correct the chain in the message. The problem ends when a packet passes or the firewall changes.",
    )
    PACKETS_FILTERED = (
        Severity.INFO,
        "This host has dropped all recent egress, clients of published ports, or connections to containers.",
        "Nothing, if you intend that. Otherwise accept that traffic in the chain in the message.",
    )
    MARK_CONFLICT = (
        Severity.WARNING,
        "The packet mark of another process, such as a VPN, looks like tulle's, and is routed to containers.",
        "Configure another mark in that process, such as `FwMark` for WireGuard.",
    )
    HOST_NOT_ALLOWED = (
        Severity.WARNING,
        "This host's firewall allows tulle's port only for some sources, and another host is not among them.",
        "Add the rule in the message.",
    )
    EGRESS_NOT_ALLOWED = (
        Severity.INFO,
        "A forward chain allows only some egress, and none of its rules matches tulle's containers.",
        "Add the rule in the message for each destination that the containers need.",
    )
    SAVED_FIREWALL_OPEN = (
        Severity.ERROR,
        "A saved firewall has accept rules of tulle without their conditions, so ports are open at boot.",
        "Delete tulle's lines from the file. The daemon has repaired the running firewall.",
    )
    FORWARDING_BLOCKED = (
        Severity.WARNING,
        "This host is exposed, but firewalld forwards nothing from other machines to the containers.",
        "Add the firewalld policy in the message. If only this host needs access, give it the target REJECT.",
    )
    HOST_SERVICES_BLOCKED = (
        Severity.WARNING,
        "firewalld without `NftablesTableOwner` lets containers reach only the services of its default zone.",
        "Put tulle's bridge into a zone. `trusted` admits the containers that use this host as a gateway.",
    )
    LIMIT_REACHED = (
        Severity.WARNING,
        "The cluster or this host has reached a numeric limit, so further objects are refused or left out.",
        "Remove what is not needed. The message has the limit and its effect.",
    )
    KERNEL_TABLE_FULL = (
        Severity.ERROR,
        "The neighbour table, conntrack or tulle's connection table was full within the last minute.",
        "Raise the sysctl in the message. For tulle's own table, run replicas on more hosts.",
    )
    HOST_ADDRESS_MISSING = (
        Severity.ERROR,
        "This host does not have the address in `--host`, so other hosts cannot reach it.",
        "Restore the address, which needs no restart, or change the option.",
    )
    ROUTE_CONFLICT = (
        Severity.WARNING,
        "A route of this host overlaps the containers' address range.",
        "Remove or narrow the route. A cluster cannot change its range: for another one, run `tulle cluster"
        " leave --force` on all hosts, then `tulle init --ipalloc-range CIDR` on one, and add the others"
        " again.",
    )
    MACHINE_SHADOWED = (
        Severity.WARNING,
        "A container has the address of an external machine, which this host no longer reaches.",
        "Add a host route to that machine, or run `tulle set --no-host-access`.",
    )

    # -- Connections between hosts --------------------------------------------------------------------------

    HOST_UNREACHABLE = (
        Severity.ERROR,
        "A permanent host is unreachable. Its containers get no traffic, and its addresses stay reserved.",
        "Start it, or repair the underlay; it reconnects by itself. Only if it is gone for good, run `tulle"
        " host rm --force HOST` on one host.",
    )
    DAEMON_UNREACHABLE = (
        Severity.ERROR,
        "Another host is up, but its daemon is stopped or unreachable.",
        "Run `tulle up` there, and allow TCP port 6783 between the hosts.",
    )
    DAEMON_HUNG = (
        Severity.ERROR,
        "Another host accepts connections, but its daemon does not respond.",
        "Restart the daemon there. systemd does that by itself after 15 s, or later under load.",
    )
    CONNECTION_DOWN = (
        Severity.WARNING,
        "A control connection has failed, and is retried.",
        "`tulle status connections` shows why. `tulle host forget ADDRESS` gives up a host that is gone.",
    )
    CONNECTION_REFUSED = (
        Severity.ERROR,
        "This host and another host reach each other, but one of them refuses the connection.",
        "`tulle status connections` shows why, for example a different password.",
    )
    WEAVE_PEER_REFUSED = (
        Severity.WARNING,
        "A Weave Net peer keeps connecting, but has another password, or this host refuses its handshake.",
        "If the peer belongs to this cluster, give it the password, and run `tulle set --weave-net-peers"
        " allow` here. Otherwise let that peer forget this host.",
    )
    GOSSIP_STALLED = (
        Severity.ERROR,
        "A neighbour is connected, but its names, addresses or networks have differed for a minute.",
        "Read the logs of both daemons, and check whether a firewall between them drops TCP segments.",
    )
    RELAY_UNDECRYPTABLE = (
        Severity.ERROR,
        "Relayed traffic from a host arrives, but none of it could be decrypted for 30 seconds.",
        "Restart the daemon on that host, and then on the relay. This host keeps trying new keys.",
    )
    PATH_BLOCKED = (
        Severity.ERROR,
        "Gossip reaches a host, but container traffic does not.",
        "Allow UDP port 6783 between the hosts. Unencrypted traffic also uses UDP port 6784.",
    )
    TRANSPORT_DEGRADED = (
        Severity.WARNING,
        "A connection has fallen back to a slower transport.",
        "`tulle status connections` shows why. For unencrypted traffic, UDP port 6784 is often blocked.",
    )
    PACKET_LOSS = (
        Severity.WARNING,
        "Probes to another host are lost.",
        "Check the underlay, and the load of both hosts.",
    )
    MTU_TOO_LARGE = (
        Severity.WARNING,
        "Full-size packets do not fit the underlay, and are fragmented.",
        "Set the `--mtu` from the message on all hosts, and restart the containers.",
    )
    DUPLICATE_PEER_ID = (
        Severity.ERROR,
        "Two hosts have the same peer ID, usually because one is a clone.",
        f"On the clone, {REJOIN}.",
    )
    HOST_INCOMPATIBLE = (
        Severity.ERROR,
        "A host has another address range, belongs to a cluster with a separate IPAM bootstrap, or runs a"
        " tulle that is too old.",
        "Upgrade an old host. Otherwise, `tulle join ADDRESS` moves a single host to the other cluster. It"
        " needs that cluster's `--ipalloc-range`. A host that shares its range with others must run"
        " `tulle cluster leave` first.",
    )
    HOST_TOO_OLD = (
        Severity.WARNING,
        "A host runs a tulle that is older than the previous release, or cannot take part in a published port"
        " or egress gateway, because it runs Weave Net or lacks eBPF.",
        "Upgrade an old host one release at a time, and replace Weave Net with tulle. If eBPF is missing,"
        " `tulle status -v` on that host says why.",
    )

    # -- Membership -----------------------------------------------------------------------------------------

    NOT_A_MEMBER = (
        Severity.ERROR,
        "This host was revoked or expelled, so the other hosts refuse it.",
        "Join again with the current password or a join token. A revoked host needs `tulle cluster leave"
        " --force` first.",
    )
    NOT_JOINED = (
        Severity.ERROR,
        "This host has a password or join token, but has not reached its cluster.",
        "Run `tulle host connect ADDRESS` with the address of a host in that cluster.",
    )
    PASSWORD_IS_COMMENT = (
        Severity.WARNING,
        "The cluster's password looks like a comment or an unexpanded `${NAME}`, so it may be guessable.",
        "Run `tulle cluster rotate`.",
    )
    HOST_FENCED = (
        Severity.ERROR,
        "This ephemeral host has no lease, or has lost its addresses, so its containers reach no other host.",
        "Restore its connection to a permanent host. If its join token has ended, replace the machine.",
    )
    REMOVAL_BLOCKED = (
        Severity.WARNING,
        "Ephemeral hosts that are gone keep their addresses, because a permanent host cannot confirm it.",
        "Start the permanent host. If it is gone for good, run `tulle host rm --force HOST`.",
    )
    EPHEMERAL_UNSUPPORTED = (
        Severity.WARNING,
        "A permanent host does not support ephemeral hosts, so its containers may not reach theirs.",
        "Turn address allocation on there.",
    )
    TOKEN_EXPIRING = (
        Severity.WARNING,
        "A reusable join token that is in use expires within a week.",
        "Put a new token into the launch template, and cancel the old token with `tulle token rm ID`.",
    )
    OPTIONS_DIFFER = (
        Severity.WARNING,
        "A connected host has another value for an option that must be equal in the cluster.",
        "Give all hosts the same value with `tulle set --OPTION VALUE`.",
    )
    MEMBER_OUTDATED = (
        Severity.WARNING,
        "The latest password and revocations have not reached a host.",
        "Start that host. If it is gone for good, run `tulle host rm --force HOST`.",
    )

    # -- IPAM -----------------------------------------------------------------------------------------------

    IPAM_BOOTSTRAP_PENDING = (
        Severity.ERROR,
        "No address can be allocated until a majority of the first hosts have met.",
        "Start the other hosts, or run `tulle host connect ADDRESS`.",
    )
    IPAM_STATE_LOST = (
        Severity.ERROR,
        "This host has lost its state, and no other host has sent the IPAM ring yet.",
        "Run `tulle host connect ADDRESS` with the address of another host. If none is left, start the daemon"
        " with `--ipalloc-init consensus=1`.",
    )
    ADDRESSES_EXHAUSTED = (
        Severity.ERROR,
        "Containers wait for addresses, because no reachable host has free ones.",
        "Remove containers, or free the addresses of former hosts with `tulle host rm --force HOST`.",
    )
    ADDRESSES_STRANDED = (
        Severity.WARNING,
        "A revoked or expelled host still owns addresses.",
        "Run `tulle host rm --force HOST` on one host.",
    )
    ADDRESS_CONFLICT = (
        Severity.ERROR,
        "The address of a container here is also used or owned by another host.",
        "Give one of the containers a new address: recreate it, or detach and attach it.",
    )
    HOST_LEAVING = (
        Severity.WARNING,
        "This host has begun to leave the cluster, and allocates no addresses.",
        "Finish with `tulle cluster leave`, or restart the daemon to stay.",
    )

    # -- Networks and DNS -----------------------------------------------------------------------------------

    ADDRESSES_UNSTABLE = (
        Severity.INFO,
        "Docker chooses a network's addresses on this host, so services can swap them when they restart.",
        "Stop all containers of that network on this host for 10 seconds, or remove them if they were created"
        " with the network's ID. If the network must keep its ID or is very small, give its containers fixed"
        " addresses.",
    )
    NETWORK_SPLIT = (
        Severity.ERROR,
        "Containers use different definitions of one network, and do not reach each other.",
        "Restart or recreate the containers on the hosts in the message.",
    )
    NETWORKS_OVERLAP = (
        Severity.WARNING,
        "The subnet of a network overlaps another network, or a route of this host.",
        "Remove one, and create it with another `--subnet`.",
    )
    DEFAULT_GATEWAY_MISSING = (
        Severity.WARNING,
        "No container has the address that a network specifies as its default gateway.",
        "Start the router container, or create the network without a gateway.",
    )
    DNS_DOMAIN_MISMATCH = (
        Severity.WARNING,
        "Another host uses another DNS domain, so its names do not resolve here.",
        "Give all hosts the same `--dns-domain`.",
    )
    DNS_KERNEL_LIMITED = (
        Severity.WARNING,
        "The kernel lacks conntrack zones, so a few lookups of other hosts' containers fail.",
        "Use a kernel with `CONFIG_NF_CONNTRACK_ZONES`.",
    )
    DNS_PASSTHROUGH_OFF = (
        Severity.INFO,
        "Lookups of external names pass the daemon, so they are slower, and wait while it restarts.",
        "Remove the cause, and restart the daemon. It needs eBPF, and the modules `nft_compat` and `xt_bpf`.",
    )
    DNS_BYPASSED = (
        Severity.WARNING,
        "A container cannot reach tulle's DNS server, so it resolves no names of other hosts.",
        "Allow UDP and TCP to 169.254.53.53 port 5354 in the container's firewall and routes.",
    )
    DNS_QUERIES_REFUSED = (
        Severity.WARNING,
        "A container sends more queries than the upstream DNS servers answer.",
        "Check the host's DNS servers, and what the container looks up.",
    )

    # -- Container engines ----------------------------------------------------------------------------------

    DOCKER_HUNG = (
        Severity.ERROR,
        "Docker accepts connections, but does not respond.",
        "Run `systemctl restart docker`.",
    )
    DOCKER_SERVICE_FAILED = (
        Severity.ERROR,
        "tulle's network driver or API proxy for Docker has failed.",
        "Remove the cause in the message. `tulle logs` has the details.",
    )
    LISTENER_CLOSED = (
        Severity.ERROR,
        "`--http-addr` or the API proxy's TCP address is closed, because every client would be root.",
        "Use a loopback address for `--http-addr`, and `--tlsverify` for the proxy. To accept the risk, set"
        " `--insecure-listeners`.",
    )
    PROXY_OPEN = (
        Severity.WARNING,
        "The Docker API proxy listens on TCP and verifies no certificates, so every client is root.",
        "Set `--tlsverify` and its certificates. To accept the risk, set `--no-detect-tls`.",
    )
    DOCKER_NETWORK_REFUSED = (
        Severity.WARNING,
        "Docker refuses a change to one of the cluster's networks, so containers here may fail to join it.",
        "Remove or change the local Docker network that conflicts with it."
        " For active endpoints without containers, restart Docker, which by default stops all containers.",
    )
    DOCKER_SUBNETS_EXHAUSTED = (
        Severity.WARNING,
        "tulle networks hold nearly all of Docker's default subnets, so Docker soon cannot create networks.",
        "Remove networks in 192.168.0.0/16 on all hosts, and create them again.",
    )
    CONTAINER_QUARANTINED = (
        Severity.WARNING,
        "Hosts may take a container for the former holder of its address. eBPF cuts it off from them.",
        "Start the daemon on these hosts, or fix what `tulle status` reports there.",
    )
    CONTAINER_CUT_OFF = (
        Severity.WARNING,
        "`tulle cluster leave` has disconnected a container, which still runs without that network.",
        "Run the command in the message, or recreate the container. If this cluster lacks the network, create"
        " it first. To keep the containers disconnected, delete `cut-off.json` in the state directory.",
    )
    NETWORK_RENAMED = (
        Severity.WARNING,
        "An engine has a local network with the name of a tulle network, which is called `NAME.tulle` there.",
        "Use that name, or remove the local network.",
    )
    PODMAN_RESTART_FAILED = (
        Severity.WARNING,
        "A Podman container with a restart policy stays down, usually because tulle was not running when"
        " Podman tried to start it.",
        "Run `podman start NAME`, or remove the container. A Quadlet unit with `Restart=` retries by itself.",
    )
    SECOND_COPY = (
        Severity.ERROR,
        "A Compose service runs here although its data is not this host's, so this container has no DNS names"
        " and no connections.",
        "Stop the container. If this host has the right data, run `tulle project claim PROJECT SERVICE`.",
    )
    STALE_VOLUME = (
        Severity.ERROR,
        "A container uses an empty or frozen copy of another host's volume, and is not cut off: it has no"
        " tulle network, or ran like that before the upgrade.",
        "Stop the container, and start its service on the host with the data.",
    )
    SEPARATE_VOLUME = (
        Severity.WARNING,
        "A service with its own data on this host also mounts a volume of another host, and gets a separate"
        " copy of it.",
        "If the services must see the same files, run them on one host. Otherwise give each its own volume.",
    )
    DATA_LOST = (
        Severity.ERROR,
        "A host has left the cluster with the data of a service, so no other host starts that service.",
        "Restore the data on a host, and run `tulle project claim PROJECT SERVICE` there. To start without"
        " it, run `tulle project release PROJECT SERVICE`.",
    )
    SERVICE_REFUSED = (
        Severity.WARNING,
        "This host refuses a service because of its data, and no other host has a container of it.",
        "Start the service on the host with its data.",
    )
    SERVICE_DOWN = (
        Severity.ERROR,
        "A Compose service runs nowhere while its project does: its host is unreachable, its container has"
        " failed, or it has data and no container.",
        "`tulle project ls` shows its state. `tulle project up` in the project's directory starts it.",
    )
    SERVICE_DUPLICATED = (
        Severity.WARNING,
        "`tulle project up` has started a service on two hosts that did not know of each other, as in a"
        " partition.",
        "Remove its container on one host, or list both in the label `tulle.hosts`.",
    )
    OUTDATED_COPY = (
        Severity.INFO,
        "Another host's copy of a service's data has replaced this host's, so no container starts with it.",
        "Delete the volume when you no longer need it. `tulle project claim PROJECT SERVICE` uses it again.",
    )
    PODMAN_UNREADABLE = (
        Severity.WARNING,
        "Podman's database cannot be read, so health checks have no effect.",
        "Remove the cause in the message. `podman ps --all` shows whether Podman itself can read it.",
    )
    WEAVE_LEFTOVERS = (
        Severity.WARNING,
        "Containers are still connected by Weave Net, and their addresses stay reserved.",
        "Delete each host-side veth in the message, and attach its container with the same address.",
    )

    # -- Published ports, egress gateways and VPN clients ---------------------------------------------------

    PORT_UNAVAILABLE = (
        Severity.WARNING,
        "A published port, or a part of a range, is not open on this host.",
        "Stop the process that uses the port, or publish another port. `tulle port ls` shows the reason.",
    )
    PORTS_LOOPBACK_ONLY = (
        Severity.INFO,
        "This host has no address in `--published-addresses`, which a new host inherits from its cluster.",
        "To open published ports beyond 127.0.0.1, run `tulle set --published-addresses ADDRESS` here.",
    )
    PORTS_UNRESTRICTED = (
        Severity.INFO,
        "Other hosts have `--published-addresses`, but this host opens published ports on all its addresses.",
        "Run `tulle set --published-addresses ADDRESS` here. The value `0.0.0.0/0,::/0` keeps all addresses.",
    )
    PORT_CONFLICT = (
        Severity.WARNING,
        "Several services or Compose projects publish the same port, and only one gets it.",
        "Give each service its own name and port, or hand the port over with `tulle project claim PROJECT"
        " --port PORT`.",
    )
    GATEWAY_DOWN = (
        Severity.ERROR,
        "No host of an egress gateway works, so its packets are dropped.",
        "Repair one of the hosts, or add another. `tulle gateway ls` shows what is wrong with each.",
    )
    GATEWAY_DEGRADED = (
        Severity.WARNING,
        "A host of an egress gateway has failed, and another host forwards the traffic.",
        "Repair the host. `tulle gateway ls` shows what is wrong with it.",
    )
    GATEWAY_DNS_FAILED = (
        Severity.WARNING,
        "The internet gateway has not resolved an external name for a container of this host.",
        "Start the daemon on a host of the gateway, or repair that host's DNS servers.",
    )
    GATEWAY_DRAINED = (
        Severity.INFO,
        "A host of an egress gateway is drained.",
        "Run `tulle drain --undo HOST` after the maintenance.",
    )
    GATEWAY_UNAPPLIED = (
        Severity.WARNING,
        "An egress gateway's setting and the routes in effect differ.",
        "Set the gateway again, or remove it. If the kernel refused the routes, the daemon keeps trying.",
    )
    GATEWAY_BYPASSED = (
        Severity.WARNING,
        "Some containers or pods do not use an egress gateway, because their route uses another network.",
        "Connect the containers only to tulle networks. Pods cannot use egress gateways.",
    )
    VPN_CLIENT_UNAVAILABLE = (
        Severity.WARNING,
        "A VPN client cannot connect, or is not in effect.",
        "`tulle client ls` shows why. Repair its VPN endpoint, or remove the client and add it again.",
    )

    # -- Kubernetes -----------------------------------------------------------------------------------------

    KUBE_API_BLOCKED = (
        Severity.WARNING,
        "The firewall of this control-plane node drops its own pods' connections to the API server.",
        "Allow the pod range for the API server's port, with the rule in the message.",
    )
    KUBE_API_UNAVAILABLE = (
        Severity.ERROR,
        "The daemon cannot watch the API server. Running pods keep working; new pods wait.",
        "Check the API server, and this node's route and credentials for it.",
    )
    KUBE_MANIFEST_INCOMPLETE = (
        Severity.ERROR,
        "tulle's ConfigMap, its Secret or one of its permissions is missing.",
        "Apply the manifest or the Helm chart again.",
    )
    KUBE_PASSWORD_MISMATCH = (
        Severity.WARNING,
        "The Secret has another password than the cluster, so new nodes cannot join.",
        "Remove the password from the Secret, or set it with `tulle cluster rotate --password-file FILE`.",
    )
    KUBE_NODE_ADDRESS = (
        Severity.ERROR,
        "A Node's address is invalid or was never reached, or several Nodes have the same address.",
        "Give each kubelet its own `--node-ip`, or correct the `ExternalIP` or `tulle/peer-address`.",
    )
    KUBE_NODE_BEHIND_NAT = (
        Severity.INFO,
        "A node is connected through NAT. Its pods work, but its `InternalIP`, and so its kubelet, is"
        " unreachable.",
        "Set `TULLE_NODES_BEHIND_NAT=1`, or the Helm value `nodesBehindNat`.",
    )
    KUBE_NODE_UNROUTED = (
        Severity.ERROR,
        "This node cannot reach another node's `InternalIP` through the overlay. The message has the cause.",
        "The address must be IPv4, and no other machine may have it. If a local firewall rule blocks it, move"
        " that rule to `POSTROUTING`.",
    )
    KUBE_NETWORK_UNAVAILABLE = (
        Severity.ERROR,
        "The Node has the condition `NetworkUnavailable`, so no pod is scheduled on it.",
        "Clear the condition with the `kubectl patch` command in the message.",
    )
    KUBE_RING_MISMATCH = (
        Severity.ERROR,
        "This node's IPAM ring does not fit the ring in the ConfigMap.",
        "Drain the node, remove its `/var/lib/tulle` and reboot it.",
    )
    KUBE_RECLAIM_STALLED = (
        Severity.WARNING,
        "The node that reclaims a deleted node's addresses is unreachable.",
        "Bring that node back, or delete its Node too.",
    )
    KUBE_POD_RANGE = (
        Severity.WARNING,
        "The pod range overlaps the Services, or differs from the configured or the cluster's range.",
        "Change the pod range or kube-proxy's `clusterCIDR`, as the message says.",
    )
    KUBE_CNI_UNUSED = (
        Severity.ERROR,
        "The container runtime does not call tulle's CNI plugin.",
        "Remove CNI configurations that come first, and set the chart's CNI directories to the runtime's.",
    )
    KUBE_LEFTOVERS = (
        Severity.WARNING,
        "flannel, Calico, kube-router or Weave Net has left interfaces, routes, rules or a CNI file.",
        "For flannel, label the Nodes `tulle/migration=cleanup`. Otherwise remove the CNI file and reboot.",
    )
    KUBE_MIGRATING = (
        Severity.INFO,
        "Nodes have the label `tulle/migration`, so tulle runs beside flannel.",
        "Take the next step of the migration, which the message gives.",
    )
    KUBE_MIGRATION_BLOCKED = (
        Severity.ERROR,
        "A label or a `podCIDR` keeps tulle from running correctly beside flannel.",
        "Correct what the message says before you move more nodes.",
    )
    KUBE_KERNEL_LIMITED = (
        Severity.WARNING,
        "The kernel lacks an optional part of nftables. Network policies are enforced without it.",
        "Use a kernel with the option in the message, if you need what is missing.",
    )
    KUBE_BANDWIDTH = (
        Severity.WARNING,
        "The CNI configuration keeps the pods' bandwidth annotations from working.",
        "Change the file as the message says, and recreate the pods.",
    )
    KUBE_POLICY_INVALID = (
        Severity.WARNING,
        "A NetworkPolicy has an invalid part, which allows nothing.",
        "Correct the NetworkPolicy.",
    )
    KUBE_POLICY_UNENFORCED = (
        Severity.ERROR,
        "Network policies cannot be enforced correctly on this node.",
        "Use kube-proxy without IPVS, and a kernel with nftables. Without its family bridge, load"
        " `br_netfilter`.",
    )
    KUBE_POD_UNKNOWN = (
        Severity.WARNING,
        "The API server does not know a pod that runs on this node, so the pod is isolated.",
        "Remove its sandbox with `crictl rmp --force ID`.",
    )
