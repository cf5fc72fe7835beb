"""Recognizes the containers that have data without a volume, and the mounts that hold no data."""

import re
from collections.abc import Iterable

_DATA_STORES = {
    5432: "postgres|postgis|pgvector|timescale",
    3306: "mysql|mariadb|percona",
    27017: "mongo",
    6379: "redis|valkey|keydb|dragonfly|garnet",
    11211: "memcached",
    5672: "rabbitmq",
    4222: "nats",
    9092: "kafka|redpanda",
    9200: "elasticsearch|opensearch",
}
"""A part of the image's name for each port. Both must match: PgBouncer has only the port of PostgreSQL, and
an exporter only its name."""
_SCRATCH = re.compile(r"/tmp|(/var/log|/var/cache|/var/run|/run)(/.*)?|.*/(logs|cache|node_modules)")
_DATA_DIRECTORY = re.compile(
    r"(/var/lib|/bitnami)(/.*)?|.*/([^/]*[-_]|pg|es)?data([-_/].*)?|/db|/nats|/kafka"
)
"""The default data directories of the data stores' images, and names such as /pgdata."""


def is_data_store(image: str, ports: Iterable[int]) -> bool:
    """Whether a container is a database or a queue. ``ports`` are those that it exposes."""
    name = re.split("[:@]", image.partition("@")[0].rpartition("/")[2])[0]
    return any(re.search(_DATA_STORES[port], name) for port in ports if port in _DATA_STORES)


def is_store_data(image: str, target: str) -> bool:
    """Whether a mount has a data store's data, if the ports are unknown because the image may be missing."""
    return is_data_store(image, _DATA_STORES) and is_data_directory(target)


def is_scratch(target: str) -> bool:
    """Whether a path in a container is for logs, caches or sockets, which each replica has for itself."""
    return bool(_SCRATCH.fullmatch(target.rstrip("/")))


def is_data_directory(target: str) -> bool:
    """Whether a path in a data store's container is for its data, and not for settings, logs or backups."""
    return bool(_DATA_DIRECTORY.fullmatch(target.rstrip("/")))
