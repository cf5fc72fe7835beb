"""Corrects the claims' basic rule, by which a container has data if it has a writable volume or directory.

A *data store*, such as a Redis, has data even without a volume. A *scratch* mount, such as /var/log, is
writable but holds no data.
"""

import re
from collections.abc import Iterable, Sequence

_DATA_STORES = {
    5432: "postgres|postgis|pgvector|timescale",
    3306: "mysql|mariadb|percona",
    1433: "mssql|mssql/server|azure-sql",
    26257: "cockroach",
    27017: "mongo",
    2379: "etcd",
    6379: "redis|valkey|keydb|dragonfly|garnet",
    11211: "memcached",
    5672: "rabbitmq",
    4222: "nats",
    9092: "kafka|redpanda",
    9200: "elasticsearch|opensearch",
    7700: "meilisearch",
    6333: "qdrant",
}
"""A part of the image's name for each port. Both must match: PgBouncer has only the port of PostgreSQL, and
an exporter only its name."""
_EXTERNAL_KEYCLOAK_DATABASE = re.compile(r"(^|\s)(--optimized|(KC_DB=|--db[= ])(?!dev-)\w)")
"""The settings with which Keycloak does not use its default, the embedded database ``dev-file`` (see
"Configuring the database" in its server guide). With ``--optimized``, the database is part of the image."""
_SCRATCH = re.compile(r"/tmp|(/var/log|/var/cache|/var/run|/run)(/.*)?|.*/(logs|cache|node_modules)")
_DATA_DIRECTORY = re.compile(
    r"(/var/lib|/bitnami)(/.*)?|.*/([^/]*[-_]|pg|es)?data([-_/].*)?|/db|/nats|/kafka"
)
"""The default data directories of the data stores' images, and names such as /pgdata."""


def is_data_store(image: str, ports: Iterable[int], settings: Sequence[str] = ()) -> bool:
    """Whether a container is a database or a queue, or a Keycloak with its embedded database.

    ``ports`` are those that it exposes. ``settings`` are its environment variables and its command line.
    """
    repository = re.sub(r":[^/]*\Z", "", image.partition("@")[0])  # without the digest and the tag

    def is_called(names: str) -> bool:
        return bool(re.search(rf"({names})[^/]*\Z", repository))

    if is_called("keycloak") and re.search(r"(^|\s)start(-dev)?(\s|$)", words := " ".join(settings)):
        return not _EXTERNAL_KEYCLOAK_DATABASE.search(words)
    return any(is_called(_DATA_STORES[port]) for port in ports if port in _DATA_STORES)


def is_store_data(image: str, target: str) -> bool:
    """Whether a mount has a data store's data, if the ports are unknown because the image may be missing."""
    return is_data_store(image, _DATA_STORES) and is_data_directory(target)


def is_scratch(target: str) -> bool:
    """Whether a path in a container is for logs, caches or sockets, which each replica has for itself."""
    return bool(_SCRATCH.fullmatch(target.rstrip("/")))


def is_data_directory(target: str) -> bool:
    """Whether a path in a data store's container is for its data, and not for settings, logs or backups."""
    return bool(_DATA_DIRECTORY.fullmatch(target.rstrip("/")))
