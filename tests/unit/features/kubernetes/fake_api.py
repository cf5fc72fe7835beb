"""An API server in memory, with the methods of ``Client``."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping

import msgspec

from tulle.features.kubernetes.client import ApiError
from tulle.resources.kubernetes import KeyValues, Object, VersionedMetadata


class FakeApi:
    """Objects are kept by the path of their list. The version is the number of events."""

    namespace = "kube-system"

    def __init__(self) -> None:
        self.objects: dict[str, dict[str, Object]] = {}
        self._events: list[tuple[str, str, Object]] = []
        self._lagging: set[str] = set()
        self._failure = ""
        self._changed = asyncio.Event()

    def put(self, path: str, found: Object) -> None:
        self.objects.setdefault(path, {})[found.key] = found
        self._events.append((path, "MODIFIED", found))
        self._notify()

    def delete(self, path: str, key: str) -> None:
        self._events.append((path, "DELETED", self.objects[path].pop(key)))
        self._notify()

    def put_config_map(self, name: str, data: dict[str, str]) -> None:
        metadata = VersionedMetadata(name=name, resource_version=str(len(self._events) + 1))
        self.put(self.own("configmaps"), KeyValues(metadata=metadata, data=data))

    def lag(self, *paths: str) -> None:
        """The watches of these paths stay connected and send nothing. All others catch up."""
        self._lagging = set(paths)
        self._notify()

    def fail_watches(self, reason: str) -> None:
        self._failure = reason
        self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def own(self, resource: str) -> str:
        return f"/api/v1/namespaces/{self.namespace}/{resource}"

    async def get(self, path: str, kind: type[Object]) -> Object | None:
        directory, _, name = path.rpartition("/")
        return self.objects[directory].get(name)

    async def update(self, path: str, data: Mapping[str, str | None], version: str = "") -> bool:
        await asyncio.sleep(0.5)  # so that the requests of two nodes overlap
        found = await self.get(path, KeyValues)
        assert isinstance(found, KeyValues)
        if version not in ("", found.metadata.resource_version):
            return False
        merged = {key: value for key, value in {**found.data, **data}.items() if value is not None}
        self.put_config_map(found.key, merged)
        return True

    async def pages(
        self, path: str, kind: type[Object], query: Mapping[str, str]
    ) -> AsyncIterator[tuple[list[Object], str]]:
        listed = [found for found in self.objects.get(path, {}).values() if _matches(found, query)]
        group, is_namespaced, rest = path.partition("/namespaces/")
        if is_namespaced:
            namespace, _, resource = rest.partition("/")
            everywhere = self.objects.get(f"{group}/{resource}", {}).values()
            listed += [found for found in everywhere if found.metadata.namespace == namespace]
        yield listed, str(len(self._events))

    async def version(self, path: str, query: Mapping[str, str]) -> str:
        return str(len(self._events))

    async def watch(
        self, path: str, query: Mapping[str, str], version: str, connected: Callable[[], None]
    ) -> AsyncIterator[tuple[str, msgspec.Raw, str]]:
        sent = int(version)
        if not self._failure:
            connected()
        while not self._failure:
            if sent == len(self._events) or path in self._lagging:
                await self._changed.wait()
                continue
            changed_path, kind, found = self._events[sent]
            sent += 1
            if changed_path == path and _matches(found, query):
                yield kind, msgspec.Raw(msgspec.json.encode(found)), str(sent)
        raise ApiError(self._failure)


def _matches(found: Object, query: Mapping[str, str]) -> bool:
    return query.get("fieldSelector") in (None, f"metadata.name={found.metadata.name}")
