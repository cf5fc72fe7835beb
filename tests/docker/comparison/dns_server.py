"""A DNS server beyond the hosts: ``dns_server.py NAME ADDRESS`` knows one name."""

import socket
import sys

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset


def serve(name: str, address: str) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((address, 53))
        while True:
            data, client = server.recvfrom(4096)
            reply = dns.message.make_response(dns.message.from_wire(data), recursion_available=True)
            (question,) = reply.question
            if question.name.to_text() != f"{name}.":
                reply.set_rcode(dns.rcode.NXDOMAIN)
            elif question.rdtype == dns.rdatatype.A:
                reply.answer.append(dns.rrset.from_text(question.name, 30, "IN", "A", address))
            server.sendto(reply.to_wire(), client)


if __name__ == "__main__":
    serve(*sys.argv[1:])
