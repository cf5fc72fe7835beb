"""The checksum of the Internet protocols (RFC 1071)."""


def ones_sum(data: bytes | bytearray | memoryview) -> int:
    """The ones' complement sum of 16-bit words: at most 0xFFFF, and 0 only if all bytes are zero.

    If the data is read as one large number, the sum equals that number modulo 0xFFFF. So no loop is needed.
    """
    number = int.from_bytes(data, "big") << 8 * (len(data) & 1)
    return number % 0xFFFF or (0xFFFF if number else 0)


def checksum(data: bytes | bytearray | memoryview) -> int:
    """The checksum of a header or packet. The checksum field in ``data`` must be 0."""
    return 0xFFFF - ones_sum(data)
