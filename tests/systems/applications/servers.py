"""The clustered servers. None is told its own address or interface, and all keep their default timeouts."""

import json
import re
import socket
from abc import ABC, abstractmethod
from collections.abc import Sequence

from lab import wait_until
from systems.applications.member import Member


class Server(ABC):
    script: str
    """Starts a member. $MEMBERS has the names of all members, separated by commas, and $FIRST the first name.
    The DNS name ``cluster`` resolves to all running members. /data is a volume."""
    ports: tuple[str, ...]
    """For ``ports:``."""

    def bootstrap(self, members: Sequence[Member]) -> None:  # noqa: B027
        """What an operator does once after the first start."""

    @abstractmethod
    def view(self, member: Member) -> list[str]:
        """The addresses or names of the members that this member considers alive, including itself."""

    @abstractmethod
    def write(self, member: Member, value: str) -> None:
        """Store or send a value, which all members should get."""

    @abstractmethod
    def has(self, member: Member, value: str) -> bool: ...


def _without_port(address: str) -> str:
    return address.partition(":")[0]


class Consul(Server):
    script = """
        exec /opt/consul/bin/consul agent -server -bootstrap-expect 3 -retry-join cluster -data-dir /data \
          -client 0.0.0.0 -hcl disable_update_check=true
    """
    ports = "8500/tcp", "8301/udp"

    def view(self, member: Member) -> list[str]:
        alive = 1
        return [peer["Addr"] for peer in member.http(8500, "/v1/agent/members") if peer["Status"] == alive]

    def write(self, member: Member, value: str) -> None:
        member.http(8500, "/v1/kv/key", "PUT", value)

    def has(self, member: Member, value: str) -> bool:
        return member.http(8500, "/v1/kv/key?raw&stale") == value


class JGroups(Server):
    """Without ``preferIPv4Stack``, it binds ::1 on a bridge."""

    script = """
        exec java -Djava.net.preferIPv4Stack=true -XX:TieredStopAtLevel=1 \
          -cp /usr/share/java/jgroups.jar /opt/tests/JGroupsMember.java
    """
    ports = ("8080/tcp",)

    def view(self, member: Member) -> list[str]:
        return [name.rpartition("-")[0] for name in member.http(8080, "/")["members"]]

    def write(self, member: Member, value: str) -> None:
        member.http(8080, "/", "PUT", value)

    def has(self, member: Member, value: str) -> bool:
        return member.http(8080, "/")["value"] == value


class Alertmanager(Server):
    script = """
        echo '{route: {receiver: none}, receivers: [{name: none}]}' >/tmp/config.yml
        exec prometheus-alertmanager --config.file /tmp/config.yml --storage.path /data \
          --cluster.listen-address 0.0.0.0:9094 --cluster.peer cluster:9094
    """
    ports = "9093/tcp", "9094/udp"

    def view(self, member: Member) -> list[str]:
        peers = member.http(9093, "/api/v2/status")["cluster"]["peers"]
        return [_without_port(peer["address"]) for peer in peers]

    def write(self, member: Member, value: str) -> None:
        silence = {
            "matchers": [{"name": "job", "value": "test", "isRegex": False}],
            "startsAt": "2000-01-01T00:00:00Z",
            "endsAt": "2100-01-01T00:00:00Z",
            "createdBy": "test",
            "comment": value,
        }
        member.http(9093, "/api/v2/silences", "POST", silence)

    def has(self, member: Member, value: str) -> bool:
        return any(silence["comment"] == value for silence in member.http(9093, "/api/v2/silences"))


class Galera(Server):
    script = """
        install -d -o mysql /data /run/mysqld
        set -- --user=mysql --datadir=/data --innodb-log-file-size=8M
        if [ $(hostname) = $FIRST ] && [ ! -e /data/mysql ]; then
          mariadb-install-db "$@"
          set -- "$@" --wsrep-new-cluster
        fi
        exec mariadbd "$@" --bind-address=0.0.0.0 --binlog-format=row --wsrep-on \
          --wsrep-provider=/usr/lib/galera/libgalera_smm.so --wsrep-provider-options=gcache.size=8M \
          --wsrep-cluster-address=gcomm://$MEMBERS
    """
    ports = ("3306/tcp",)

    def _query(self, member: Member, statement: str) -> str:
        return member.execute("mariadb", "--skip-ssl", "--skip-column-names", "--execute", statement)

    def view(self, member: Member) -> list[str]:
        _, _, addresses = self._query(member, "show status like 'wsrep_incoming_addresses'").partition("\t")
        return [_without_port(address) for address in addresses.split(",")]

    def write(self, member: Member, value: str) -> None:
        self._query(member, "create table if not exists test.items (id serial, value text)")
        self._query(member, f"insert into test.items (value) values ('{value}')")

    def has(self, member: Member, value: str) -> bool:
        return value in self._query(member, "select value from test.items")


class Redis(Server):
    script = "exec redis-server --cluster-enabled yes --protected-mode no --dir /data"
    ports = ("6379/tcp",)

    def bootstrap(self, members: Sequence[Member]) -> None:
        first = members[0]
        for member in members:
            wait_until(lambda member=member: first.execute("redis-cli", "-h", member.name, "ping") == "PONG")
        nodes = [f"{member.name}:6379" for member in members]
        first.execute("redis-cli", "--cluster", "create", *nodes, "--cluster-yes")

    def view(self, member: Member) -> list[str]:
        nodes = map(str.split, member.execute("redis-cli", "-e", "cluster", "nodes").splitlines())
        return [_without_port(address) for _, address, flags, *_ in nodes if "fail" not in flags]

    def write(self, member: Member, value: str) -> None:
        assert member.execute("redis-cli", "-c", "set", "key", value) == "OK"

    def has(self, member: Member, value: str) -> bool:
        """The client follows a redirect to the address that the key's owner has announced."""
        return member.execute("redis-cli", "-c", "get", "key") == value


class RabbitMQ(Server):
    """Its DNS discovery derives node names from reverse lookups."""

    script = """
        export HOME=/data RABBITMQ_MNESIA_BASE=/data RABBITMQ_LOGS=-
        (umask 077; echo cookie >/data/.erlang.cookie)
        printf '%s\n' cluster_formation.peer_discovery_backend=dns cluster_formation.dns.hostname=cluster \
          cluster_partition_handling=autoheal >/etc/rabbitmq/rabbitmq.conf
        exec /usr/lib/rabbitmq/bin/rabbitmq-server
    """
    ports = ("5672/tcp",)

    def _call(self, member: Member, function: str) -> str:
        """``rabbitmqctl`` would start an Erlang VM each time."""
        return member.execute("erl_call", "-sname", "rabbit", "-c", "cookie", "-R", "-a", function)

    def view(self, member: Member) -> list[str]:
        assert self._call(member, "rabbit is_running []") == "true"
        return re.findall(r"rabbit@([\w-]+)", self._call(member, "rabbit_nodes list_running []"))

    def write(self, member: Member, value: str) -> None:
        self._call(member, f'rabbit_runtime_parameters set_global [key, "{value[:64]}", none]')

    def has(self, member: Member, value: str) -> bool:
        return value[:64] in self._call(member, "rabbit_runtime_parameters value_global [key]")


class NATS(Server):
    script = """
        exec nats-server --cluster_name cluster --cluster nats://0.0.0.0:6222 \
          --routes nats://$(echo $MEMBERS | sed 's|,|:6222,nats://|g'):6222
    """
    ports = ("4222/tcp",)

    def view(self, member: Member) -> list[str]:
        """The addresses that it tells clients to fail over to. A single server has none."""
        with member.connect(4222) as connection, connection.makefile() as lines:
            greeting = json.loads(lines.readline().removeprefix("INFO"))
        return [_without_port(url) for url in greeting.get("connect_urls", [member.name])]

    def write(self, member: Member, value: str) -> None:
        """NATS stores nothing, so ``has`` publishes the value after it has subscribed."""
        self._publisher = member

    def has(self, member: Member, value: str) -> bool:
        with member.connect(4222) as subscriber, self._publisher.connect(4222) as publisher:
            subscriber.sendall(b"SUB key 1\r\n")

            def is_delivered() -> bool:
                publisher.sendall(f"PUB key {len(value)}\r\n{value}\r\n".encode())
                return value.encode() in subscriber.recv(2 * len(value), socket.MSG_PEEK)

            return wait_until(is_delivered)


class Avahi(Server):
    script = """
        sed -i 's/^publish-workstation=no/publish-workstation=yes/' /etc/avahi/avahi-daemon.conf
        mkdir -p /run/dbus
        dbus-daemon --system --nopidfile
        exec avahi-daemon
    """
    ports = ("5353/udp",)

    def view(self, member: Member) -> list[str]:
        listed = member.execute("avahi-browse", "--resolve", "--parsable", "--terminate", "_workstation._tcp")
        resolved = [line.split(";") for line in listed.splitlines() if line.startswith("=")]
        return list({fields[7] for fields in resolved if fields[1] != "lo"})

    def write(self, member: Member, value: str) -> None:
        """The beginning of the value becomes a service's name."""
        service = f"<name>{value[:32]}</name><service><type>_test._tcp</type><port>1</port></service>"
        file = f"/etc/avahi/services/{value[:32]}.service"
        member.execute("sh", "-c", f"echo '<service-group>{service}</service-group>' >{file}")

    def has(self, member: Member, value: str) -> bool:
        return value[:32] in member.execute("avahi-browse", "--parsable", "--terminate", "_test._tcp")
