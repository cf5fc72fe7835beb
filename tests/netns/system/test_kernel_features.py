"""Detection of kernel features, on this machine and on simulated machines that lack one."""

import ctypes
import errno
import os
import subprocess
import sys

import pytest

from netns.support import Run
from tulle.errors import UserError
from tulle.host import kernel_features
from tulle.host.bpf import loader
from tulle.host.kernel_features import MissingFeature
from tulle.host.netlink import requests as netlink
from tulle.host.nftables import encoder, nfnetlink, nft
from tulle.host.wireguard import device as wireguard


def lacking(found: list[MissingFeature]) -> set[str]:
    return {one.name for one in found}


def test_this_kernel_has_the_features_that_other_tests_use(run: Run) -> None:
    assert not [str(one) for one in run(kernel_features.missing()) if one.needed]


def test_nothing_is_left_behind(run: Run) -> None:
    before = os.listdir("/sys/class/net")
    run(kernel_features.missing())
    assert os.listdir("/sys/class/net") == before


def test_a_missing_driver_is_reported_with_a_remedy(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(kind: str, options: object, name: str) -> netlink.Request:
        return netlink.set_named_link("not-there")

    monkeypatch.setattr(netlink, "create_link", refuse)
    assert lacking(run(kernel_features.missing())) >= {
        "the bridge driver",
        "the veth driver",
        "the vxlan driver",
    }
    with pytest.raises(
        UserError, match="the bridge driver is missing: load the kernel module bridge"
    ) as refused:
        run(kernel_features.require())
    assert refused.value.status == 503


@pytest.mark.parametrize("name", ["the vxlan driver", "the clsact scheduler"])
def test_a_first_start_needs_the_modules_unless_ebpf_is_refused(
    run: Run, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    def refuse() -> None:
        raise OSError(errno.EOPNOTSUPP, "not supported")

    def without(absent: str) -> None:
        probes = [
            probe._replace(attempt=refuse) if probe.feature.name == absent else probe
            for probe in kernel_features._BASIC
        ]
        monkeypatch.setattr(kernel_features, "_BASIC", probes)

    without(name)
    assert lacking(run(kernel_features.require())) == {name}
    with pytest.raises(UserError, match=f"{name} is missing: load the kernel module"):
        run(kernel_features.require(is_first_start=True))
    without("eBPF")
    assert lacking(run(kernel_features.require(is_first_start=True))) == {name, "eBPF"}


def test_a_kernel_without_nftables_is_reported(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nfnetlink, "NETFILTER", 31)  # no kernel has this family
    with pytest.raises(UserError, match="nftables is missing: load the kernel module nf_tables"):
        run(kernel_features.require())


def test_a_missing_optional_feature_is_reported_but_not_refused(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(name: str | None, **_options: object) -> ctypes.CDLL:
        if name == "libbpf.so.1":
            raise OSError("cannot open shared object file")
        return real(name, **_options)

    real = ctypes.CDLL
    monkeypatch.setattr(ctypes, "CDLL", refuse)
    assert "libbpf.so.1" in lacking(run(kernel_features.require()))
    with pytest.raises(UserError, match="install the package libbpf1"):
        run(kernel_features.require(is_first_start=True))


def test_a_user_other_than_root_gets_a_clear_error() -> None:
    script = (
        "import asyncio, os; from tulle.host import kernel_features;"
        " os.setgroups([]); os.setgid(65534); os.setuid(65534);"  # who perhaps cannot read this checkout
        " print(*asyncio.run(kernel_features.missing()))"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert done.stdout.startswith("root is missing: start as root"), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("restriction", "refusal"),
    [
        (
            "exec setpriv --bounding-set=-net_admin",
            "root is missing: start as root, or with the capabilities",
        ),
        ("echo 0 >/proc/sys/user/max_net_namespaces; exec", "raise the sysctl user.max_net_namespaces"),
        ("mount -t tmpfs none /dev/net; exec", "/dev/net/tun is missing"),
    ],
)
def test_a_refusal_in_a_container_has_its_real_cause(restriction: str, refusal: str) -> None:
    script = "import asyncio; from tulle.host.kernel_features import missing; print(*asyncio.run(missing()))"
    inside = ["unshare", "--map-root-user", "--net", "--mount", "sh", "-ec", f'{restriction} "$@"', "sh"]
    said = subprocess.check_output([*inside, sys.executable, "-c", script], text=True)
    assert refusal in said
    assert "nf_tables" not in said


@pytest.mark.parametrize("code", [errno.EACCES, errno.ENOMEM])
def test_other_errors_are_not_blamed_on_a_module(
    run: Run, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def refuse(_commands: object) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(nft, "apply_here", refuse)
    with pytest.raises(UserError, match=rf"nftables cannot be used \({os.strerror(code)}\)") as refused:
        run(kernel_features.require())
    assert "nf_tables" not in str(refused.value)


def without_expression(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """The kernel is asked for an nftables expression that it really does not have."""
    text = encoder.text
    monkeypatch.setattr(encoder, "text", lambda kind, value: text(kind, "absent" if value == name else value))


@pytest.mark.parametrize(("expression", "module"), [("fib", "nft_fib_inet"), ("masq", "nft_masq")])
def test_a_required_nftables_module_is_reported(
    run: Run, monkeypatch: pytest.MonkeyPatch, expression: str, module: str
) -> None:
    without_expression(monkeypatch, expression)
    with pytest.raises(UserError, match=module):
        run(kernel_features.require())
    assert run(kernel_features.notes()) == []


def test_notes_have_the_remedy_and_the_cost(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    without_expression(monkeypatch, "hash")
    notes = run(kernel_features.notes())
    assert (
        "note: nft_hash is missing: load that kernel module. Without it, a published port cannot have several"
        " backends"
    ) in notes
    assert any(note.startswith("note: WireGuard") for note in notes) != wireguard.is_available()
    assert not any("eBPF" in note for note in notes)


def test_fips_mode_is_the_reason_for_no_wireguard(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def absent() -> None:
        raise OSError(errno.ENOENT, "no such netlink family")

    monkeypatch.setattr(wireguard, "WireguardSocket", absent)
    monkeypatch.setattr(kernel_features, "_in_fips_mode", lambda: True)
    assert "WireGuard is missing: FIPS mode turns it off" in run(kernel_features.notes())[0]


@pytest.mark.slow
def test_programs_that_the_kernel_refuses_are_noted(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    with loader.BpfObject() as shipped:
        broken = shipped.data.replace(b"\x85\0\0\0\x15\0\0\0", b"\x85\0\0\0\xff\x7f\0\0")  # no such helper
    monkeypatch.setattr(kernel_features, "BpfObject", lambda: loader.BpfObject(broken))
    first, *others = run(kernel_features.notes())
    assert "does not take tulle's eBPF programs" in first
    assert first.endswith("no isolated networks, network policy or WireGuard")
    assert not any("WireGuard" in note for note in others)
