"""What hurried users deploy: one file without ``scale:`` under two project names, and bystanders."""

import json

from stress.operations.workloads import HOSTS, IMAGE

PRODUCTION, STAGING = PROJECTS = "shop", "staging"
PUBLISHED_PORT = 8001
ROWS = "/data/rows"
OLD_ROW = "from-the-bridge"
BYSTANDERS = "wiki", "hub"
"""Projects without tulle networks: on a bridge with ``ports``, and also on a macvlan network."""
WIKI_PORT = 8101
SHARED_DATA = {"uploads": ("uploader", "worker", "jobs"), "cache": ("cache",)}
"""The data beside the database's, each with the services that write to it."""


def project_file(version: str) -> str:
    """The database appends each line that it gets to a file in its volume, and replies with its ID.
    The version v2 renames the worker."""
    store = f"read row && echo $$row >>{ROWS} && hostname"
    common = {"image": IMAGE, "restart": "always", "environment": {"VERSION": version}}
    db = {
        "command": ["nc", "-ll", "-p", "80", "-e", "sh", "-c", store],
        "stop_signal": "SIGKILL",
        "volumes": ["data:/data", "./config:/config"],
        "ports": ["80"],
    }
    web = {"labels": {"tulle.publish": f"{PUBLISHED_PORT}:80"}, "volumes": ["./logs:/app/logs"]}
    mounts = {"backup": "data:/data:ro", "uploader": "uploads:/uploads", "cache": "/data"}
    mounts["worker" if version == "v1" else "jobs"] = "uploads:/files"
    others = {
        name: common | {"volumes": [mount], "ports": ["80"], "stop_signal": "SIGKILL"}
        for name, mount in mounts.items()
    }
    return json.dumps(
        {
            "services": {"db": common | db, "web": common | web, **others},
            "volumes": {"data": {}, "uploads": {}},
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
