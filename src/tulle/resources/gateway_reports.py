"""The gossip channel for what gateways observe: whether their uplink works, and where each VPN client is.

A *subject* is a string that identifies one host of an egress gateway, or one VPN client. Each subject has
one report, and the higher version wins. Nothing is saved to disk: a gateway compares the reports with its own
observations, and publishes a new report if they differ.
"""

from collections.abc import Container, Sequence
from typing import NamedTuple

from tulle.control_characters import is_printable
from tulle.instant import Instant
from tulle.mesh.channel import Broadcast, Keys, Merged, Outgoing
from tulle.mesh.gossip.numbers import is_peer, is_version, next_version
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.peername import PeerName

FORMAT = 1
MAX_REPORTS = 8192
"""The limit for the number of subjects. Reports about further subjects are ignored."""
_MAX_TEXT_LENGTH = 400
"""The limit for a subject and for a problem, in characters."""


class Report(NamedTuple):
    """What the gateway ``host`` reports. ``problem`` is shown to users; "" if there is none."""

    version: int
    host: int
    problem: str


class _Message(NamedTuple):
    reports: Sequence[tuple[str, Report]] = ()


class GatewayReports:
    """The gossip channel "tulle-gateways"."""

    name = "tulle-gateways"

    def __init__(self) -> None:
        self.outbox: list[Outgoing] = []
        self._reports: dict[str, Report] = {}

    def about(self, subject: str) -> Report | None:
        return self._reports.get(subject)

    def publish(self, subject: str, host: PeerName, problem: str) -> None:
        """Replace a report on all hosts."""
        before = self._reports.get(subject)
        self._reports[subject] = Report(next_version(before.version if before else 0), host, problem)
        self.outbox.append(Broadcast(frozenset((subject,))))

    def keep_only(self, subjects: Container[str]) -> None:
        """Forget the reports about removed gateways and clients. All hosts do that, so nothing is sent."""
        self._reports = {subject: report for subject, report in self._reports.items() if subject in subjects}

    # -- the channel

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        return self.encode_some(dialect, frozenset(self._reports), now)

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        known = sorted(report for report in self._reports.items() if report[0] in keys)
        return [pack(FORMAT, _Message(known))] if known else []

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Merge the reports that another host knows. Raises BadMessage."""
        message: _Message = unpack(payload, FORMAT, _Message, "gateways") or _Message()
        fresh = frozenset(subject for subject, report in message.reports if self._store(subject, report))
        received = frozenset(subject for subject, _ in message.reports if subject in self._reports)
        return Merged(received, fresh)

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Ignored: this channel has no messages to single peers."""

    def _store(self, subject: str, report: Report) -> bool:
        """Store a report. Returns whether it is valid and new."""
        is_text = max(len(subject), len(report.problem)) <= _MAX_TEXT_LENGTH and is_printable(report.problem)
        if not (is_text and is_version(report.version) and is_peer(report.host)):
            return False
        before = self._reports.get(subject)
        # Reports are compared as tuples, so the host and the problem decide between equal versions.
        is_new = (len(self._reports) < MAX_REPORTS) if before is None else (report > before)
        if is_new:
            self._reports[subject] = report
        return is_new
