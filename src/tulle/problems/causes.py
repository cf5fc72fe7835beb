"""Which problem codes can cause which others. ``tulle status`` lists a problem under its cause."""

from collections.abc import Mapping

from tulle.problems.catalog import Code

HOST_FAILED = (
    Code.HOST_UNREACHABLE,
    Code.DAEMON_UNREACHABLE,
    Code.DAEMON_HUNG,
    Code.CONNECTION_REFUSED,
    Code.CONNECTION_DOWN,
)
"""The codes with which a host can report that it has lost another host."""

CAUSES: Mapping[Code, tuple[Code, ...]] = {
    Code.PATH_BLOCKED: (Code.HOST_ADDRESS_MISSING,),
    Code.TRANSPORT_DEGRADED: (Code.HOST_ADDRESS_MISSING,),
    Code.PACKET_LOSS: (Code.HOST_OVERLOADED,),
    Code.MEMBER_OUTDATED: HOST_FAILED,
    Code.REMOVAL_BLOCKED: HOST_FAILED,
    Code.IPAM_BOOTSTRAP_PENDING: (
        Code.IPAM_STATE_LOST,
        Code.NOT_JOINED,
        Code.CONNECTION_REFUSED,
        Code.CONNECTION_DOWN,
    ),
    Code.ADDRESSES_EXHAUSTED: (
        Code.ADDRESSES_STRANDED,
        Code.HOST_UNREACHABLE,
        Code.DAEMON_UNREACHABLE,
        Code.DAEMON_HUNG,
    ),
    Code.CONTAINER_QUARANTINED: HOST_FAILED,
    Code.SERVICE_DOWN: HOST_FAILED,
    Code.GATEWAY_DOWN: (*HOST_FAILED, Code.PATH_BLOCKED),
    Code.GATEWAY_DEGRADED: (*HOST_FAILED, Code.PATH_BLOCKED),
    Code.GATEWAY_DRAINED: (Code.HOST_DRAINED,),
}
"""The possible causes of each code, the most likely first. There must be no cycle."""
