"""What hurried users deploy: one file without ``scale:`` under two project names, and bystanders."""

import json
from typing import Any, NamedTuple

from stress.operations.workloads import HOSTS, IMAGE

PRODUCTION, STAGING = PROJECTS = "shop", "staging"
PUBLISHED_PORT = 8001
ROWS = "/data/rows"
OLD_ROW = "from-the-bridge"
QUEUE_IMAGE = "redis:8"
"""Another name of the usual image. Together with its port, it makes a container a data store."""
BYSTANDERS = "wiki", "hub"
"""Projects without tulle networks: on a bridge with ``ports``, and also on a macvlan network."""
WIKI_PORT = 8101


class Store(NamedTuple):
    """A place in which a project has data. Without a named ``volume``, the data ends with its container."""

    volume: str
    writers: tuple[str, ...]
    readers: tuple[str, ...] = ()


DATABASE = Store("data", ("db",), ("backup",))
STORES = (
    DATABASE,
    Store("uploads", ("uploader", "worker", "jobs")),
    Store("", ("cache",)),
    Store("", ("queue",)),
)


def services_of(version: str) -> dict[str, dict[str, Any]]:
    """The database appends each request to a file in its volume, and replies with its ID.
    The version v2 renames the worker."""
    store = f'echo "$$(dd count=1 2>/dev/null)" >>{ROWS} && printf %s $$(hostname)'
    return {
        "db": {
            "command": ["nc", "-ll", "-p", "80", "-e", "sh", "-c", store],
            "volumes": ["data:/data", "./config:/config"],
            "ports": ["80"],
        },
        "web": {
            "labels": {"tulle.publish": f"{PUBLISHED_PORT}:80", "tulle.hosts": "*"},
            "volumes": ["./logs:/app/logs"],
        },
        "backup": {"volumes": ["data:/data:ro"]},
        "uploader": {"volumes": ["uploads:/uploads"], "ports": ["80"]},
        "worker" if version == "v1" else "jobs": {"volumes": ["uploads:/files"]},
        "cache": {"volumes": ["/data"]},
        "queue": {"image": QUEUE_IMAGE, "pull_policy": "never", "expose": ["6379"]},
    }


def project_file(version: str) -> str:
    common = {
        "image": IMAGE,
        "restart": "always",
        "stop_signal": "SIGKILL",
        "environment": {"VERSION": version},
    }
    return json.dumps(
        {
            "services": {name: common | settings for name, settings in services_of(version).items()},
            "volumes": {store.volume: {} for store in STORES if store.volume},
            "networks": {"default": {"driver": "tulle"}},
        }
    )


def bridge_file() -> str:
    """The database before its project came to tulle. It stores one row, and exits."""
    db = {"image": IMAGE, "command": ["sh", "-c", f"echo {OLD_ROW} >{ROWS}"], "volumes": ["data:/data"]}
    return json.dumps({"services": {"db": db | {"network_mode": "bridge"}}, "volumes": {"data": {}}})


def lan_address(host: str) -> str:
    return f"10.99.0.{200 + HOSTS.index(host)}"


def bystander_file(project: str, host: str) -> str:
    service = {"image": IMAGE, "restart": "always"}
    if project != "hub":
        return json.dumps({"services": {"app": service | {"ports": [f"{WIKI_PORT}:80"]}}})
    lan = {
        "driver": "macvlan",
        "driver_opts": {"parent": "eth0"},
        "ipam": {"config": [{"subnet": "10.99.0.0/24"}]},
    }
    service["networks"] = {"default": {}, "lan": {"ipv4_address": lan_address(host)}}
    return json.dumps({"services": {"app": service}, "networks": {"lan": lan}})
