"""Makes the name of a Docker Swarm service resolve to its replicas.

By default, a service has a virtual address, which Docker's resolver returns for its name. That address does
not work on a tulle network: Docker has a load balancer only for its own overlay driver (``createNetwork`` in
moby 28's daemon/network.go). But the same resolver knows the addresses of all healthy replicas as
``tasks.NAME`` (``addEndpointNameResolution``). So the daemon asks for that name too (``tasks_query``), and
answers with these addresses instead (``with_replicas``).
"""

import dns.exception
import dns.message
import dns.rdatatype
import dns.rrset

TTL = 5
"""Seconds for which clients may remember the replicas of a service."""


def tasks_query(query: bytes, reply: bytes) -> bytes | None:
    """The query for the replicas, if ``reply`` has addresses for a name without dots; else None."""
    try:
        asked, answered = dns.message.from_wire(query), dns.message.from_wire(reply)
    except dns.exception.DNSException:
        return None
    if not asked.question or not answered.answer:
        return None
    name, kind = asked.question[0].name, asked.question[0].rdtype
    if kind != dns.rdatatype.A or len(name) != 2:  # the second label is the root
        return None
    return dns.message.make_query(f"tasks.{name}", kind, id=asked.id).to_wire()


def with_replicas(query: bytes, replicas: bytes) -> bytes | None:
    """An answer to ``query`` with the records from ``replicas``, which is the reply for another name.

    None if that reply has no records of the queried type.
    """
    try:
        asked, found = dns.message.from_wire(query), dns.message.from_wire(replicas)
        name, kind = asked.question[0].name, asked.question[0].rdtype
        addresses = [record for records in found.answer for record in records if record.rdtype == kind]
        if not addresses:
            return None
        answer = dns.message.make_response(asked, recursion_available=True)
        answer.answer.append(dns.rrset.from_rdata_list(name, TTL, addresses))
        return answer.to_wire()
    except dns.exception.DNSException:
        return None
