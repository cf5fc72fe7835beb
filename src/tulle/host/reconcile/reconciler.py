"""Restores everything that tulle owns on this machine, if it differs from its desired state.

The desired state consists of *parts* (``Part``). A *check* asks each part for its differences and repairs
them. It runs after notifications of the kernel, and also every few seconds, because the kernel does not
report every change.

A check is *complete* after a notification, while there are problems, and every tenth time. In other checks,
parts may skip the objects whose changes would have caused a notification. *Routine* notifications, which
every start and exit of a Docker container causes, start no check: they only make the next periodic check
complete.

If another process changes an object again and again, that object is *contested*: it is restored less often,
and ``problems`` reports it. Notifications reveal which process made a change, so the log and the problem can
name that process.
"""

import asyncio
import itertools
import logging
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

import msgspec

from tulle.errors import UserError
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.tasks import Tasks, log_error
from tulle.host.netlink.notifications import (
    ADDRESSES,
    IPV6_ADDRESSES,
    IPV6_RULES,
    LATER,
    LINKS,
    NETFILTER,
    NFTABLES,
    PROGRAMS,
    ROUTING,
    RULES,
    SETTINGS,
    Notifications,
    attributes,
    messages,
    sender,
)
from tulle.host.netlink.requests import Rtnl
from tulle.host.reconcile.objects import KernelObject, differences
from tulle.host.reconcile.repair_limit import PAUSE, RepairLimit
from tulle.host.reconcile.routine_changes import is_routine_for_firewall, is_routine_for_links
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)

INTERVAL = 4.0
"""Maximum seconds between two checks, so that changes without a notification are restored within 5 s."""
UNANNOUNCED = frozenset({"route", "sysctl"})
"""Kinds of objects whose changes cause no notification."""
COMPLETE_INTERVAL = 10
"""One in this many checks is complete even without a notification, because notifications can be lost."""
DEBOUNCE = 0.2
"""Seconds to wait after a notification, because several changes often follow each other."""
PACE = 1.0
"""Minimum seconds between two checks."""
_PASSES = 3
"""How often one check may go through all parts. A repair can reveal other differences: for example, a link
that was down has lost its routes.
"""

KINDS = ("address", "firewall", "link", "program", "route", "rule", "sysctl")
"""The labels of the metric for repairs."""
_KIND_OF_MESSAGE = {16: "link", 20: "address", 32: "rule", 36: "program", 44: "program"}
"""The kind of object in a netlink message, by the first of its four types (NEW, DEL, GET, SET): RTM_NEWLINK,
RTM_NEWADDR, RTM_NEWRULE, RTM_NEWQDISC and RTM_NEWTFILTER. The last two attach eBPF programs to a link."""
_VERB_BITS = 0b11  # the bits of a message type that choose among these four
_END_OF_TRANSACTION = (10 << 8) | 15
"""NFT_MSG_NEWGEN, which also names the process that made the nftables transaction."""
_ATTRIBUTES_AT = 4  # in the body of an nftables message, after ``struct nfgenmsg``
_PROCESS_NAME = 3  # the attribute NFTA_GEN_PROC_NAME
_OWN_NAME = Path("/proc/self/comm").read_bytes().strip() + b"\0"  # that attribute's value for this daemon
_PID_LIMIT = 1 << 22  # no process ID is this high
_REMEDIES = {
    "NetworkManager": (
        "run `nmcli device set DEVICE managed no`. To keep that after a reboot, add"
        " unmanaged-devices=interface-name:tulle* under [keyfile] in NetworkManager.conf"
    ),
    "systemd-network": "add a .network file with Name=tulle* and Unmanaged=yes that sorts before the others",
}
"""What to do about a process that keeps changing tulle's objects, by its name in /proc."""


class Difference(msgspec.Struct, frozen=True):
    """An object that differs from its desired state, and the function that repairs it."""

    kind: str  # one of ``KINDS``
    what: str  # the object's name in messages, such as "the device tulle"
    wrong: str  # a clause that follows the name, such as "was removed"
    restore: Callable[[], Awaitable[None]]
    """Raises OSError or UserError."""
    expected: bool = False
    """Whether another process causes this difference in normal operation. Such a difference is repaired each
    time, and is neither counted nor logged.
    """

    def __str__(self) -> str:
        return f"{self.what} {self.wrong}"


class Part(Protocol):
    """A part of the desired state that can compare itself with the machine."""

    async def differences(self, complete: bool) -> Sequence[Difference]:
        """The current differences. Raises OSError or UserError.

        If ``complete`` is False, there was no notification since the last check. The part may then skip the
        objects whose changes cause a notification.
        """


class KernelObjects:
    """A part that consists of kernel objects. ``describe`` returns them as they should be now.

    To release an object, remove it from the description first, and then from the kernel.
    """

    def __init__(self, describe: Callable[[], Iterable[KernelObject]]) -> None:
        self._describe = describe

    async def differences(self, complete: bool) -> Sequence[Difference]:
        description = [
            kernel_object
            for kernel_object in self._describe()
            if complete or kernel_object.kind in UNANNOUNCED
        ]
        found = await asyncio.to_thread(differences, description) if description else []
        return [
            Difference(kernel_object.kind, str(kernel_object), wrong, partial(self._restore, kernel_object))
            for kernel_object, wrong in found
        ]

    async def _restore(self, kernel_object: KernelObject) -> None:
        """Restore an object, unless it was released since the comparison.

        This blocks the event loop on purpose. While a worker thread restored the object, it could be
        released, and nothing would remove it again.
        """
        if kernel_object in self._describe():
            with Rtnl() as rtnl:
                kernel_object.restore(rtnl)


class Reconciler:
    """Runs the checks. ``parts`` are restored in their order, so later parts may depend on earlier parts."""

    def __init__(self, parts: Iterable[Part] = ()) -> None:
        self.repairs: Counter[str] = Counter(dict.fromkeys(KINDS, 0))  # the number of repairs by kind
        self._parts = list(parts)
        self._repair_limit = RepairLimit()  # decides what is contested, and pauses its repairs
        self._problems: dict[str, Problem] = {}
        """The current problems, by the text of the difference, or by the class name of an unreadable part."""
        self._contested: dict[str, Problem] = {}
        """The problem of each contested difference, by its text. It is copied to ``_problems`` whenever the
        difference exists but its repair is paused.
        """
        self._changed_by: dict[str, str] = {}
        """By kind of object: the process that made a change since the last check."""
        self._last_changed_by: dict[str, str] = {}
        """By the text of a difference: the process that last caused it."""
        self._check = Check(
            "the state of this machine", self._reconcile, INTERVAL, debounce=DEBOUNCE, pace=PACE
        )
        self._check_numbers = itertools.count()
        self._saw_routine_change = False  # makes the next periodic check complete
        self._is_routine_transaction = True
        """Whether all messages of the current nftables transaction were routine."""
        self._lock = asyncio.Lock()
        self._notifications: list[Notifications] = []
        self._tasks = Tasks()

    def add(self, part: Part) -> None:
        self._parts.append(part)
        self._check.request()

    def start(self) -> None:
        groups = (LINKS, PROGRAMS, ADDRESSES, IPV6_ADDRESSES, RULES, IPV6_RULES, SETTINGS)
        # ``missed`` is called if notifications were lost. With ``pause``, they are read in batches.
        links = Notifications(
            ROUTING, groups, take=self._kernel_changed, missed=self._check.request, pause=LATER
        )
        links.ignore_bridge_containers()  # the veths of Docker's own bridges
        firewall = Notifications(NETFILTER, NFTABLES, take=self._firewall_changed, missed=self._check.request)
        self._notifications = [links, firewall]
        self._tasks.spawn(self._check.run())

    async def stop(self) -> None:
        """Stop, and leave everything as it is. May be called twice."""
        for notifications in self._notifications:
            notifications.close()
        await self._tasks.stop()

    def problems(self) -> list[Problem]:
        """The differences that are not restored at the moment, one line each."""
        return list(self._problems.values())

    async def adapt(self) -> None:
        """At the daemon's start, adapt what a previous daemon left to the current settings.

        These changes are not counted or logged as repairs.
        """
        before = self.repairs.copy()
        if changed := await self.check(by_others=False):
            log.info("changed for this launch: %s", ", ".join(changed))
        self.repairs = before
        self._repair_limit = RepairLimit()  # nor do they count towards making an object contested

    async def check(self, by_others: bool = True, complete: bool = True) -> list[str]:
        """Compare everything now, and repair the differences. Returns the texts of the repaired differences.

        ``by_others``: log them as changes by other processes. ``complete``: see ``Part``.
        """
        async with self._lock:
            restored: dict[str, Difference] = {}
            for _ in range(_PASSES):
                before = len(restored)
                seen = await self._run_pass(restored, complete)
                if len(restored) == before:  # nothing more was restored, so ``seen`` has what is still wrong
                    self._problems = {
                        what: problem for what, problem in self._problems.items() if what in seen
                    }
                    break
            # A contested difference is logged only once, as a problem.
            repairs = [
                difference
                for name, difference in restored.items()
                if not difference.expected and name not in self._contested
            ]
            if repairs and by_others:
                self._log_repairs(repairs)
            return list(restored)

    async def _run_pass(self, restored: dict[str, Difference], complete: bool) -> set[str]:
        """Compare each part once, and repair it. Adds each repaired difference to ``restored``, by its text.

        Returns everything that was found wrong, as keys of ``_problems``.
        """
        seen: set[str] = set()
        for part in self._parts:
            # After a repair, compare completely: the repair may have revealed other differences.
            for found in await self._compare(part, seen, complete or bool(restored)):
                seen.add(str(found))
                if str(found) in restored:
                    continue  # one check repairs a difference only once
                was_restored = await self._restore(found)
                if was_restored:
                    restored[str(found)] = found
        return seen

    async def _compare(self, part: Part, seen: set[str], complete: bool) -> Sequence[Difference]:
        """A part's differences.

        If it cannot be read, report that as a problem, and add its key to ``seen``.
        """
        try:
            return await part.differences(complete)
        except Exception as error:  # not even a bug may stop the later parts
            self._report(
                type(part).__name__,
                Problem(Code.KERNEL_UNREADABLE, f"the state of this machine cannot be read: {error}"),
                error,
            )
            seen.add(type(part).__name__)
            return []

    async def _restore(self, found: Difference) -> bool:
        """Restore a difference. Returns False if that failed, or if its repairs are paused."""
        text, now = str(found), asyncio.get_running_loop().time()
        if not self._repair_limit.may_restore(text, now):
            self._problems[text] = self._contested[text]
            return False
        try:
            await found.restore()
        except Exception as error:  # not even a bug may stop the later parts
            reason = error.strerror if isinstance(error, OSError) and error.strerror else error
            self._report(
                text, Problem(Code.REPAIR_FAILED, f"{found} and cannot be restored: {reason}"), error
            )
            return False
        if found.expected:
            return True
        self.repairs[found.kind] += 1
        if found.kind in self._changed_by:
            self._last_changed_by[text] = self._changed_by[found.kind]
        is_contested = self._repair_limit.restored(text, now)
        if not is_contested:
            self._contested.pop(text, None)
        elif text not in self._contested:
            self._report_contested(found)
        return True

    def _report_contested(self, found: Difference) -> None:
        process = self._last_changed_by.get(str(found), "")
        remedy = _REMEDIES.get(
            process, "find out which process does that and have it leave tulle's objects alone"
        )
        problem = Problem(
            Code.REPAIR_PAUSED,
            f"{process or 'another process'} keeps changing {found.what}, which {found.wrong} after each"
            f" repair. Repairs now pause for {PAUSE:.0f} s",
            remedy,
        )
        self._contested[str(found)] = problem
        self._report(str(found), problem)

    def _report(self, what: str, problem: Problem, error: Exception | None = None) -> None:
        """Store a problem under the key ``what``, and log it if it is new."""
        if self._problems.get(what) != problem:
            if error is None or isinstance(error, OSError | UserError):
                log.error("%s", problem)
            else:
                log_error(str(problem), error)
        self._problems[what] = problem

    def _log_repairs(self, restored: Sequence[Difference]) -> None:
        processes = {
            self._changed_by[difference.kind]
            for difference in restored
            if difference.kind in self._changed_by
        }
        who = " and ".join(sorted(processes)) or "another process"
        what = ", ".join(f"{difference.what} ({difference.wrong})" for difference in restored)
        log.warning("restored what %s had changed: %s", who, what)

    async def _reconcile(self) -> None:
        """Run one check. ``_check`` calls this periodically, and after each ``request``."""
        is_due = next(self._check_numbers) % COMPLETE_INTERVAL == 0
        was_notified = self._check.was_requested or self._saw_routine_change
        self._saw_routine_change = False
        await self.check(complete=is_due or was_notified or bool(self._problems))
        self._changed_by.clear()

    def _notified(self, is_routine: bool) -> None:
        if is_routine:
            self._saw_routine_change = True
        else:
            self._check.request()

    def _kernel_changed(self, data: bytes) -> None:
        """Handle an rtnetlink notification, and note which process has caused it."""
        self._notified(all(itertools.starmap(is_routine_for_links, messages(data))))
        kinds = (_KIND_OF_MESSAGE.get(message_type & ~_VERB_BITS) for message_type, _ in messages(data))
        kind = next(kinds, None)  # of the first message
        if kind is not None and (name := _process(sender(data))):
            self._changed_by[kind] = name

    def _firewall_changed(self, data: bytes) -> None:
        """Handle an nftables notification.

        Only the last message of a transaction names its process. So the decision waits for that message, and
        this daemon's own transactions are ignored.
        """
        for kind, body in messages(data):
            if kind == _END_OF_TRANSACTION:
                name = dict(attributes(body[_ATTRIBUTES_AT:])).get(_PROCESS_NAME, b"")
                if name != _OWN_NAME:
                    self._changed_by["firewall"] = name.rstrip(b"\0").decode(errors="replace")
                    self._notified(self._is_routine_transaction)
                self._is_routine_transaction = True
            elif self._is_routine_transaction:
                self._is_routine_transaction = is_routine_for_firewall(kind, body)


def _process(port: int) -> str:
    """The name of the process with this netlink port; "" for the kernel, this process or an unknown one."""
    if port in (0, os.getpid()) or port >= _PID_LIMIT:  # only a process's first socket has its PID as port
        return ""
    try:
        return Path(f"/proc/{port}/comm").read_text(errors="replace").strip()
    except OSError:
        return ""
