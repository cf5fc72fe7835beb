"""Loads the eBPF program that lets containers' DNS queries for external names skip the daemon.

The program (``host/bpf/dns.bpf.c``) runs in each container's nftables rules. It looks up the end of the
queried name in a map of suffixes, which this module writes (``names/suffixes.py`` computes them). A name with
such a suffix may be a container's, and is redirected to the daemon. Other names pass through to the
container's own DNS server.

The rules of all containers share the map, and keep it alive without a daemon. The next daemon reopens the
same map, so that its changes also apply in containers whose rules it has not replaced yet.

The map's keys are truncated, and their crude lower-casing also equates some other characters. That is
harmless: a false match only sends a query to the daemon.

While this daemon is down, another host can create an alias whose suffix the map lacks. So the program records
the time of the first query for each name, and the daemon *confirms* that the map is complete whenever it
handles a redirected query that it cannot answer immediately. A name passes through only if its first query
came before the last confirmation expired. New names go to the daemon.
"""

import ctypes
import logging
import os
import struct
import time
from collections.abc import Hashable, Iterable
from contextlib import ExitStack, suppress
from importlib.resources import files

from tulle.errors import StorageError
from tulle.host.bpf.libbpf import MapInfo, libbpf
from tulle.host.bpf.loader import BpfObject, FoundMap
from tulle.host.bpf.map import Codec, Layout, number
from tulle.host.concurrency import failures
from tulle.host.containers.applied_settings import AppliedSettings
from tulle.problems import Code

log = logging.getLogger(__name__)

_LENGTH = 40  # the bytes of a suffix that a key holds
_KEY = struct.Struct(f"=I{_LENGTH}s")  # the length in bits, and the bytes
_MAP = Layout("tulle_suffixes", Codec(_KEY.size, bytes, bytes), number("Q", int))
_KEPT_MAPS = _MAP.name, "tulle_queried"  # the second has the time of the first query for each name
_COMPLETE = _KEY.pack(8 * _LENGTH, b"")
"""A special key, which has one of three states:

    absent   the map may lack suffixes, so all queries go to the daemon
    0        all known suffixes are written, but not confirmed yet
    a time   names first queried before this time (nanoseconds since boot) may pass through; see ``confirm``
"""
CONFIRMED_NS = 50_000_000
"""Nanoseconds for which a confirmation lasts. Gossip can take as long, so even the running daemon might not
know an alias that is created in this time.
"""
_RECORD = "dns-suffixes"
"""The stored record by which the next daemon finds the maps: this host's network namespace and their IDs."""


class SuffixFilter:
    """The loaded program, and its map. Suffixes are in DNS wire form.

    ``program`` is the program's file descriptor. ``is_inherited``: the map is the previous daemon's, which
    containers still use.
    """

    def __init__(self, applied: AppliedSettings) -> None:
        """Load the program, with the previous daemon's maps if they still exist.

        ``applied`` stores ``_RECORD`` across restarts. Raises BpfUnavailable and OSError.
        """
        # Map IDs are global, and hosts that run in containers share a kernel. So the record names its host.
        host = str(os.stat("/proc/thread-self/ns/net").st_ino)
        stored_host, *stored_ids = applied.get(_RECORD).split(" ")
        compiled = (files("tulle.host.bpf") / "dns.bpf.o").read_bytes()
        with BpfObject(compiled) as programs, ExitStack() as descriptors:
            found = {}  # the previous daemon's maps, which the new program takes over
            with suppress(FileNotFoundError, ValueError):  # the maps are gone, or the record is damaged
                for name, map_id in zip(_KEPT_MAPS, stored_ids, strict=False):
                    fd = libbpf().call("bpf_map_get_fd_by_id", int(map_id))
                    descriptors.callback(os.close, fd)
                    # After a reboot, the id may belong to another map.
                    if stored_host == host and _info(fd).name == name.encode():
                        found[name] = FoundMap(fd, programs.shape(name))
            programs.load(found)
            self.program = os.dup(programs.program("tulle_external"))
            self._map = programs.map(_MAP)
            map_ids = [str(_info(programs.raw_map(name).fd).id) for name in _KEPT_MAPS]
        self.is_inherited = bool(found)
        self._keys = set(self._map.keys()) - {_COMPLETE}  # the suffixes that are in the kernel's map
        with suppress(StorageError):  # then the next daemon gives all containers a new map
            applied.put(_RECORD, " ".join([host, *map_ids]))

    def add(self, suffixes: Iterable[bytes]) -> bool:
        """Add suffixes. Returns False if the kernel refuses one. Then the daemon gets all queries until
        ``replace`` succeeds.
        """
        try:
            for key in set(map(_key, suffixes)) - self._keys:
                self._map.set(key, 1)
                self._keys.add(key)
        except OSError as error:
            self._map.delete(_COMPLETE)
            cause = f"the kernel refuses further DNS suffixes ({error.strerror})"
            report_unused(_MAP.name, cause, "free memory, or remove unused networks and dotted aliases")
            return False
        return True

    def replace(self, suffixes: set[bytes], keep_others: bool = False) -> bool:
        """Write the complete set, and delete all other suffixes unless ``keep_others``. Returns False if the
        kernel refuses a suffix.

        New suffixes are written before old ones are deleted, so that a name that both match is never taken
        for external.
        """
        is_complete = self.add(suffixes)
        if not keep_others:
            for key in self._keys - set(map(_key, suffixes)):
                self._map.delete(key)
                self._keys.remove(key)
        if is_complete and self._map.get(_COMPLETE) is None:
            self._map.set(_COMPLETE, 0)  # complete, but not confirmed yet
            failures.resolved(_MAP.name)
        return is_complete

    def confirm(self) -> None:
        """Declare the suffixes complete until a moment from now, so that the external names which were
        queried so far may pass through.
        """
        try:
            if self._map.get(_COMPLETE) is not None:
                self._map.set(_COMPLETE, time.clock_gettime_ns(time.CLOCK_BOOTTIME) + CONFIRMED_NS)
        except OSError as error:
            log.debug("new external names pass the daemon for now: %s", error.strerror)

    def close(self) -> None:
        self._map.close()
        os.close(self.program)


def report_unused(work: Hashable, cause: object, remedy: str) -> None:
    """Say in ``status`` why all queries reach the daemon. See ``failures.report``."""
    effect = "lookups of external names are slower, and wait while the daemon restarts"
    failures.report(work, Code.DNS_PASSTHROUGH_OFF, effect, cause, remedy)


def _key(suffix: bytes) -> bytes:
    """The key of a suffix in the longest-prefix trie: its bytes reversed, in lower case, and truncated."""
    without_root = suffix[:-1]  # a name in wire form ends with a zero byte
    folded = bytes(byte | 0x20 for byte in reversed(without_root))[:_LENGTH]  # that bit makes lower case
    return _KEY.pack(8 * len(folded), folded)


def _info(fd: int) -> MapInfo:
    info, size = MapInfo(), ctypes.c_uint32(ctypes.sizeof(MapInfo))
    libbpf().call("bpf_obj_get_info_by_fd", fd, ctypes.byref(info), ctypes.byref(size))
    return info
