"""Calls libbpf through ctypes.

libbpf is a small system library (package ``libbpf1``) that loads compiled programs into the kernel and
attaches them. It acts in the network namespace of the calling thread.

The structures have the field names of the C headers. ``sz`` is the size of the structure, by which libbpf
knows which fields the caller has. ``tail`` is not in the headers: it is the padding at the end.
"""

import ctypes
import ctypes.util
import os
from collections import deque
from ctypes import POINTER, c_bool, c_char_p, c_int, c_size_t, c_uint32, c_uint64, c_void_p
from typing import Any

_WARNING = 0  # the log level ``LIBBPF_WARN``
_MAX_WARNINGS = 64


class BpfUnavailable(Exception):
    """This machine cannot run the kernel data path. The text says why."""


class TcHook(ctypes.Structure):
    """``struct bpf_tc_hook``: the place of a filter."""

    _fields_ = (
        ("sz", c_size_t),
        ("ifindex", c_int),
        ("attach_point", c_int),
        ("parent", c_uint32),
        ("tail", c_uint32),
    )


class TcOptions(ctypes.Structure):
    """``struct bpf_tc_opts``: the filter."""

    _fields_ = (
        ("sz", c_size_t),
        ("prog_fd", c_int),
        ("flags", c_uint32),
        ("prog_id", c_uint32),
        ("handle", c_uint32),
        ("priority", c_uint32),
        ("tail", c_uint32),
    )


class MapInfo(ctypes.Structure):
    """The beginning of ``struct bpf_map_info``."""

    _fields_ = (
        ("type", c_uint32),
        ("id", c_uint32),
        ("key_size", c_uint32),
        ("value_size", c_uint32),
        ("max_entries", c_uint32),
        ("map_flags", c_uint32),
        ("name", ctypes.c_char * 16),
    )


class ProgramInfo(ctypes.Structure):
    """The beginning of ``struct bpf_prog_info``."""

    _fields_ = (
        ("type", c_uint32),
        ("id", c_uint32),
        ("tag", ctypes.c_uint8 * 8),
        ("jited_prog_len", c_uint32),
        ("xlated_prog_len", c_uint32),
        ("jited_prog_insns", c_uint64),
        ("xlated_prog_insns", c_uint64),
        ("load_time", c_uint64),
        ("created_by_uid", c_uint32),
        ("nr_map_ids", c_uint32),
        ("map_ids", c_uint64),
        ("name", ctypes.c_char * 16),
    )


class TestRun(ctypes.Structure):
    """``struct bpf_test_run_opts``: runs a program for a frame that is not sent."""

    _fields_ = (
        ("sz", c_size_t),
        ("data_in", c_char_p),
        ("data_out", c_void_p),
        ("data_size_in", c_uint32),
        ("data_size_out", c_uint32),
        ("ctx_in", c_void_p),
        ("ctx_out", c_void_p),
        ("ctx_size_in", c_uint32),
        ("ctx_size_out", c_uint32),
        ("retval", c_uint32),
        ("repeat", c_int),
        ("duration", c_uint32),
        ("flags", c_uint32),
        ("cpu", c_uint32),
        ("batch_size", c_uint32),
    )


_PRINT = ctypes.CFUNCTYPE(c_int, c_int, c_char_p, c_void_p)

_SIGNATURES: dict[str, tuple[Any, tuple[Any, ...]]] = {
    "libbpf_set_print": (c_void_p, (_PRINT,)),
    "libbpf_num_possible_cpus": (c_int, ()),
    "bpf_object__open_mem": (c_void_p, (c_char_p, c_size_t, c_void_p)),
    "bpf_object__load": (c_int, (c_void_p,)),
    "bpf_object__btf": (c_void_p, (c_void_p,)),
    "btf__type_cnt": (c_uint32, (c_void_p,)),
    "btf__type_by_id": (c_void_p, (c_void_p, c_uint32)),
    "libbpf_minor_version": (c_uint32, ()),
    "libbpf_probe_bpf_prog_type": (c_int, (c_int, c_void_p)),
    "btf__add_ptr": (c_int, (c_void_p, c_int)),
    "btf__add_decl_tag": (c_int, (c_void_p, c_char_p, c_int, c_int)),
    "bpf_object__close": (None, (c_void_p,)),
    "bpf_object__find_map_by_name": (c_void_p, (c_void_p, c_char_p)),
    "bpf_object__find_program_by_name": (c_void_p, (c_void_p, c_char_p)),
    "bpf_program__fd": (c_int, (c_void_p,)),
    "bpf_program__set_autoload": (c_int, (c_void_p, c_bool)),
    "bpf_map__fd": (c_int, (c_void_p,)),
    "bpf_map__type": (c_int, (c_void_p,)),
    "bpf_map__key_size": (c_uint32, (c_void_p,)),
    "bpf_map__value_size": (c_uint32, (c_void_p,)),
    "bpf_map__max_entries": (c_uint32, (c_void_p,)),
    "bpf_map__map_flags": (c_uint32, (c_void_p,)),
    "bpf_map__reuse_fd": (c_int, (c_void_p, c_int)),
    "bpf_map_lookup_elem": (c_int, (c_int, c_void_p, c_void_p)),
    "bpf_map_update_elem": (c_int, (c_int, c_void_p, c_void_p, c_uint64)),
    "bpf_map_delete_elem": (c_int, (c_int, c_void_p)),
    "bpf_map_get_next_key": (c_int, (c_int, c_void_p, c_void_p)),
    "bpf_map_lookup_batch": (
        c_int,
        (c_int, c_void_p, c_void_p, c_void_p, c_void_p, POINTER(c_uint32), c_void_p),
    ),
    "bpf_prog_test_run_opts": (c_int, (c_int, POINTER(TestRun))),
    "bpf_prog_attach": (c_int, (c_int, c_int, c_int, c_uint32)),
    "bpf_prog_detach2": (c_int, (c_int, c_int, c_int)),
    "bpf_prog_query": (c_int, (c_int, c_int, c_uint32, c_void_p, c_void_p, POINTER(c_uint32))),
    "bpf_prog_get_fd_by_id": (c_int, (c_uint32,)),
    "bpf_map_get_fd_by_id": (c_int, (c_uint32,)),
    "bpf_obj_get_info_by_fd": (c_int, (c_int, c_void_p, POINTER(c_uint32))),
    "bpf_tc_hook_create": (c_int, (POINTER(TcHook),)),
    "bpf_tc_attach": (c_int, (POINTER(TcHook), POINTER(TcOptions))),
    "bpf_tc_detach": (c_int, (POINTER(TcHook), POINTER(TcOptions))),
    "bpf_tc_query": (c_int, (POINTER(TcHook), POINTER(TcOptions))),
}
"""The result type and the argument types of each function that tulle calls."""


class LibBpf:
    """Calls the functions of libbpf by name, and turns their error codes into OSError.

    ``warnings`` has the library's latest warnings, which include the verifier's log.
    """

    def __init__(self) -> None:
        try:
            self._library = ctypes.CDLL("libbpf.so.1", use_errno=True)
            self._libc = ctypes.CDLL(None)
            for name, (result, arguments) in _SIGNATURES.items():
                function = getattr(self._library, name)
                function.restype, function.argtypes = result, arguments
        except (OSError, AttributeError) as error:
            raise BpfUnavailable(
                f"the library libbpf.so.1 (package libbpf1) cannot be used: {error}"
            ) from error
        self.warnings: deque[str] = deque(maxlen=_MAX_WARNINGS)
        self._printer = _PRINT(self._print)  # ctypes frees a callback to which nothing refers
        self._library.libbpf_set_print(self._printer)

    def call(self, name: str, *arguments: Any) -> int:
        """Call a function that returns a negative number for errors. Raises OSError."""
        result: int = getattr(self._library, name)(*arguments)
        if result < 0:
            raise OSError(-result, f"{name}: {os.strerror(-result)}")
        return result

    def pointer(self, name: str, *arguments: Any) -> int:
        """Call a function that returns a pointer. Raises OSError if it is NULL."""
        result: int | None = getattr(self._library, name)(*arguments)
        if not result:
            number = ctypes.get_errno()
            raise OSError(number, f"{name}: {os.strerror(number)}")
        return result

    def value(self, name: str, *arguments: Any) -> int:
        """Call a function whose result is never an error."""
        result: int = getattr(self._library, name)(*arguments)
        return result

    def free(self, name: str, pointer: int) -> None:
        """Call a function without a result."""
        getattr(self._library, name)(pointer)

    def _print(self, level: int, form: bytes, arguments: int) -> int:
        """libbpf's log callback. ``form`` is a printf format, and ``arguments`` points to its ``va_list``."""
        if level == _WARNING:
            buffer = ctypes.create_string_buffer(1 << 16)
            self._libc.vsnprintf(buffer, c_size_t(len(buffer)), form, c_void_p(arguments))
            self.warnings.append(buffer.value.decode(errors="replace").rstrip())
        return 0


_loaded: LibBpf | None = None


def libbpf() -> LibBpf:
    """The library, loaded at first use. Raises BpfUnavailable."""
    global _loaded
    if _loaded is None:
        _loaded = LibBpf()
    return _loaded
