"""Loads the compiled eBPF programs, and takes over the maps of the programs that already run.

Attached programs and their maps keep working without the daemon. A new daemon first finds these maps through
the running programs (``maps_of_programs``), and then passes them to ``BpfObject.load``. If a map has the same
shape in both versions, the new programs share it with the old programs. Otherwise its entries are copied to a
new map. That works because newer versions only append fields to values (``layout.h``).
"""

import contextlib
import ctypes
import os
from collections.abc import Iterable, Iterator, Mapping
from importlib.resources import files

import msgspec

from tulle.host.bpf import btf
from tulle.host.bpf.libbpf import BpfUnavailable, MapInfo, ProgramInfo, TestRun, libbpf
from tulle.host.bpf.map import Layout, Map, PerCpuMap, RawMap

_MAX_MAPS = 64
_SHOWN_LOG_LINES = 4
_PERCPU_HASH, _PERCPU_ARRAY, _LRU_HASH, _LRU_PERCPU_HASH = 5, 6, 9, 10
"""Values of ``enum bpf_map_type``."""
_NOT_COPIED = frozenset({_PERCPU_HASH, _PERCPU_ARRAY, _LRU_HASH, _LRU_PERCPU_HASH})
"""Maps of these types start empty if their shape changes: per-CPU counters, and learned MAC addresses."""


class MapShape(msgspec.Struct, frozen=True):
    """The properties of a map that must be equal in two versions, so that their programs can share it."""

    kind: int
    key_size: int
    value_size: int
    max_entries: int
    flags: int


class FoundMap(msgspec.Struct, frozen=True):
    """A map that a running program uses. The caller owns the descriptor."""

    fd: int
    shape: MapShape


class BpfObject:
    """A compiled eBPF object file, by default tulle's own, opened with libbpf.

    Call ``load`` to load it into the kernel. After that, the other methods provide its programs and maps.
    """

    def __init__(self, data: bytes | None = None) -> None:
        self._lib = libbpf()
        self.data = data or (files("tulle.host.bpf") / "tulle.bpf.o").read_bytes()
        self._object = self._lib.pointer("bpf_object__open_mem", self.data, len(self.data), None)
        self.copied_maps: list[str] = []
        """The names of the running maps that ``load`` could not share, because they have another shape."""
        if not btf.is_in_kernel():
            btf.adapt_packet_functions(self._object)

    def __enter__(self) -> BpfObject:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        self._lib.free("bpf_object__close", self._object)

    def leave_out(self, names: Iterable[str]) -> None:
        """Do not load these programs.

        The kernel refuses the whole object if a program needs a missing helper.
        """
        for name in names:
            self._lib.call("bpf_program__set_autoload", self._program(name), False)

    def load(self, found: Mapping[str, FoundMap]) -> None:
        """Load the programs. ``found`` has the running maps by name: each is shared if its shape is the same,
        and copied otherwise.

        Raises BpfUnavailable with the kernel's message.
        """
        for name, old in found.items():
            with contextlib.suppress(OSError):  # this version has no map with that name
                pointer = self._map(name)
                if self._shape(pointer) == old.shape:
                    self._lib.call("bpf_map__reuse_fd", pointer, old.fd)
                else:
                    self.copied_maps.append(name)
        self._lib.warnings.clear()
        try:
            self._lib.call("bpf_object__load", self._object)
        except OSError as error:
            raise BpfUnavailable(
                f"the kernel ({os.uname().release}) does not take tulle's eBPF programs: {error.strerror}:"
                f" {_end_of_log(self._lib.warnings)}"
            ) from error
        for name in self.copied_maps:
            _copy(found[name], self.raw_map(name), self.shape(name))

    def program(self, name: str) -> int:
        """The descriptor of a loaded program, which belongs to this object."""
        return self._lib.call("bpf_program__fd", self._program(name))

    def run(self, name: str) -> int:
        """Run a program once on a test frame of zeros, and return its result."""
        frame = bytes(64)
        run = TestRun(sz=ctypes.sizeof(TestRun), data_in=frame, data_size_in=len(frame))
        self._lib.call("bpf_prog_test_run_opts", self.program(name), ctypes.byref(run))
        return int(run.retval)

    def map[K, V](self, layout: Layout[K, V]) -> Map[K, V]:
        """A map with its own descriptor, which stays open when this object is closed."""
        return Map(os.dup(self.raw_map(layout.name).fd), layout)

    def per_cpu_map[K, V](self, layout: Layout[K, V]) -> PerCpuMap[K, V]:
        """Like ``map``, with one value per CPU."""
        return PerCpuMap(os.dup(self.raw_map(layout.name).fd), layout)

    def raw_map(self, name: str) -> RawMap:
        """A map whose descriptor belongs to this object."""
        return RawMap(self._lib.call("bpf_map__fd", self._map(name)))

    def shape(self, name: str) -> MapShape:
        return self._shape(self._map(name))

    def _program(self, name: str) -> int:
        return self._lib.pointer("bpf_object__find_program_by_name", self._object, name.encode())

    def _map(self, name: str) -> int:
        return self._lib.pointer("bpf_object__find_map_by_name", self._object, name.encode())

    def _shape(self, pointer: int) -> MapShape:
        parts = ("type", "key_size", "value_size", "max_entries", "map_flags")
        return MapShape(*(self._lib.value(f"bpf_map__{part}", pointer) for part in parts))


def _end_of_log(warnings: Iterable[str]) -> str:
    """The last lines of the verifier's log, which contain the reason. The complete log can have 100 KB."""
    lines = [line for text in warnings for line in text.splitlines() if not line.startswith("libbpf:")]
    return " / ".join(lines[-_SHOWN_LOG_LINES:])


@contextlib.contextmanager
def maps_of_programs(programs: Iterable[int]) -> Iterator[dict[str, FoundMap]]:
    """The maps of running programs, by name, given the programs' ids."""
    found: dict[str, FoundMap] = {}
    try:
        for program in programs:
            _find_maps(program, found)
        yield found
    finally:
        for found_map in found.values():
            os.close(found_map.fd)


def _find_maps(program: int, found: dict[str, FoundMap]) -> None:
    """Add the maps of the program with this id to ``found``, except those whose names are already there."""
    library = libbpf()
    try:
        fd = library.call("bpf_prog_get_fd_by_id", program)
    except FileNotFoundError:  # it has just been unloaded
        return
    try:
        identifiers = (ctypes.c_uint32 * _MAX_MAPS)()
        info = ProgramInfo(nr_map_ids=_MAX_MAPS, map_ids=ctypes.addressof(identifiers))
        _read_info(fd, info)
    finally:
        os.close(fd)
    for identifier in identifiers[: info.nr_map_ids]:
        map_fd = library.call("bpf_map_get_fd_by_id", identifier)
        description = MapInfo()
        _read_info(map_fd, description)
        name = description.name.decode()
        if name in found:
            os.close(map_fd)
            continue
        found[name] = FoundMap(map_fd, _shape_of(description))


def _shape_of(info: MapInfo) -> MapShape:
    return MapShape(info.type, info.key_size, info.value_size, info.max_entries, info.map_flags)


def _read_info(fd: int, info: ctypes.Structure) -> None:
    size = ctypes.c_uint32(ctypes.sizeof(info))
    libbpf().call("bpf_obj_get_info_by_fd", fd, ctypes.byref(info), ctypes.byref(size))


def _copy(old: FoundMap, target: RawMap, new: MapShape) -> None:
    """Copy the entries to a new map with the shape ``new``. Values are cut or padded with zeros to fit.

    Nothing is copied if the key size has changed, or if a type is in ``_NOT_COPIED``.
    """
    if old.shape.key_size != new.key_size or {old.shape.kind, new.kind} & _NOT_COPIED:
        return
    for key, value in RawMap(old.fd).raw_items(old.shape.key_size, old.shape.value_size):
        with contextlib.suppress(OSError):
            target.set_raw(key, value[: new.value_size].ljust(new.value_size, b"\0"))
