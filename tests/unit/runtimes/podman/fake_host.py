"""A daemon that has taken over one container, and a Podman database that tests write."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

from core.fakes import SHARED_ONLY, FakeAddresses, FakeFiles, FakeNames, FakePublished, FakeVeths
from msgspec import structs

from tulle.core.containers import Containers
from tulle.core.containers.attachments import Attachment
from tulle.host.containers.veth import Wiring
from tulle.networks.endpoints import PODMAN
from tulle.runtimes.connecting import Connecting
from tulle.runtimes.podman.database import RUNNING

ID, NAMESPACE, ADDRESS = "ab" * 32, "netns:box", "10.40.0.1/16"


class FakeHost:
    def __init__(self, root: Path, attachment: str = ID) -> None:
        veths, self.names = FakeVeths(), FakeNames()
        parts = FakeAddresses(), self.names, FakeFiles(), veths, Mock(**SHARED_ONLY), None, FakePublished()
        self.containers = Containers(*cast(Any, parts))
        self.containers.files = Mock()
        self.endpoint = veths.add(NAMESPACE, ADDRESS, wiring=Wiring(engine=PODMAN, engine_key=attachment))
        self.containers.attachments.put(structs.replace(Attachment.of(self.endpoint), names=("web",)))
        self.names.put(NAMESPACE, "web", [self.endpoint.addresses[0].ip])
        self.connecting = Connecting(self.containers, Mock(), [], "tulle", lambda names: False)
        self.podman = self.connecting.podman
        self.podman._root = root
        self.database = root / "var/lib/containers/storage/db.sql"
        self.database.parent.mkdir(parents=True)

    def store(self, config: dict[str, object], address: str = "", state: int = RUNNING) -> None:
        """``address``: from the plugin's response."""
        status = {"any": {"interfaces": {"eth0": {"subnets": [{"ipnet": address}]}}}} if address else None
        tables = {"Config": {"id": ID, **config}, "State": {"state": state, "networkStatus": status}}
        self.database.unlink(missing_ok=True)
        with closing(sqlite3.connect(self.database)) as database, database:
            for table, value in tables.items():
                database.execute(f"CREATE TABLE Container{table} (ID, JSON)")
                database.execute(f"INSERT INTO Container{table} VALUES (?, ?)", [ID, json.dumps(value)])

    def dns_names(self) -> list[str]:
        return [name for name, _ in self.names.records_of(NAMESPACE)]
