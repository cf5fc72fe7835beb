"""Adapts an eBPF object to kernels that have no BTF (type information) of their own, as on Raspberry Pi OS
(https://github.com/raspberrypi/linux/issues/6622).

The verifier checks a global eBPF function only once, from the types of its arguments. So it must know which
argument is the packet. It finds that out by comparing the type with the kernel's own BTF or, since Linux 6.8,
from a tag on the argument (``btf_prepare_func_args`` in kernel/bpf/btf.c). With neither, it refuses the
program.

So this module adds the tags where the kernel accepts them, and otherwise makes the functions static. A static
function needs no types, but the verifier checks it again at each call, which takes much longer.
"""

import ctypes
import os

from tulle.host.bpf.libbpf import libbpf
from tulle.host.system.kernel_version import kernel_version

_KERNEL_BTF = "/sys/kernel/btf/vmlinux"
_POINTER, _FUNCTION = 2, 12  # kinds of BTF types
_STATIC = 0  # the linkage of a static function
_VOID = 0  # the number of the type ``void``
_KPROBE_PROGRAM = 2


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
    """Whether the kernel has BTF of its own, so that the object needs no change."""
    return os.path.exists(_KERNEL_BTF)


def can_tag_arguments() -> bool:
    """Whether the kernel and libbpf both accept the tag that marks a packet argument.

    Since version 1.4, libbpf tests the kernel's support with a kprobe program (its
    ``probe_kern_arg_ctx_tag``). If it cannot load such a program, it removes the tags.
    """
    if kernel_version() < (6, 8):
        return False
    if libbpf().value("libbpf_minor_version") < 4:
        return True
    return libbpf().value("libbpf_probe_bpf_prog_type", _KPROBE_PROGRAM, None) > 0


def adapt_packet_functions(bpf_object: int) -> None:
    """Tag the packet arguments of the global functions. If tags cannot be used, make these functions static.

    ``bpf_object``: libbpf's pointer to an object that is not loaded yet. In tulle's programs, a global
    function's only pointer argument is the packet.
    """
    library = libbpf()
    btf = library.pointer("bpf_object__btf", bpf_object)

    def type_of(number: int) -> _Type:
        """The BTF type with this number. The result points into libbpf's memory, until a type is added."""
        return _Type.from_address(library.pointer("btf__type_by_id", btf, number))

    def parameters(function: int) -> ctypes.Array[_Parameter]:
        prototype = type_of(type_of(function).type)
        end = ctypes.addressof(prototype) + ctypes.sizeof(prototype)
        return (_Parameter * int(prototype.vlen)).from_address(end)

    # For each packet argument: the type number of its function, and its position among the parameters.
    packet_arguments = [
        (number, position)
        for number in range(1, library.value("btf__type_cnt", btf))
        if type_of(number).kind == _FUNCTION and type_of(number).vlen != _STATIC
        for position, parameter in enumerate(parameters(number))
        if type_of(parameter.type).kind == _POINTER
    ]
    if not can_tag_arguments():
        for function, _ in packet_arguments:
            type_of(function).vlen = _STATIC
        return
    # A tagged argument must be a ``void *``: the kernel would look up any other type in its missing BTF.
    void_pointer = library.call("btf__add_ptr", btf, _VOID)
    for function, position in packet_arguments:
        parameters(function)[position].type = void_pointer
        library.call("btf__add_decl_tag", btf, b"arg:ctx", function, position)
