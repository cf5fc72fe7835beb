"""Adapts an eBPF object to kernels that have no BTF of their own, such as those of Raspberry Pi OS.

The verifier checks a global function once, by the types of its arguments. It recognizes the packet argument
only by comparing it with the kernel's own BTF, and otherwise refuses the program. A static function is
checked at each call and needs no types, which takes longer but runs the same instructions.
"""

import ctypes
import os

from tulle.host.bpf.libbpf import libbpf

_KERNEL_BTF = "/sys/kernel/btf/vmlinux"
_POINTER, _FUNCTION = 2, 12
_STATIC = 0


class _Type(ctypes.Structure):
    """``struct btf_type``. ``vlen`` is the linkage of a function, and a prototype's number of parameters."""

    _fields_ = (
        ("name", ctypes.c_uint32),
        ("vlen", ctypes.c_uint32, 24),
        ("kind", ctypes.c_uint32, 7),
        ("kind_flag", ctypes.c_uint32, 1),
        ("type", ctypes.c_uint32),
    )


class _Parameter(ctypes.Structure):
    """``struct btf_param``. The parameters follow their prototype."""

    _fields_ = (("name", ctypes.c_uint32), ("type", ctypes.c_uint32))


def is_in_kernel() -> bool:
    return os.path.exists(_KERNEL_BTF)


def make_packet_functions_static(bpf_object: int) -> None:
    """Change the linkage of all functions with a pointer argument, in an object that is not loaded yet."""
    library = libbpf()
    btf = library.pointer("bpf_object__btf", bpf_object)

    def type_of(number: int) -> _Type:
        return _Type.from_address(library.pointer("btf__type_by_id", btf, number))

    def takes_pointer(function: _Type) -> bool:
        prototype = type_of(function.type)
        end = ctypes.addressof(prototype) + ctypes.sizeof(prototype)
        parameters = (_Parameter * prototype.vlen).from_address(end)
        return any(type_of(parameter.type).kind == _POINTER for parameter in parameters)

    for declared in map(type_of, range(1, library.value("btf__type_cnt", btf))):
        if declared.kind == _FUNCTION and takes_pointer(declared):
            declared.vlen = _STATIC
