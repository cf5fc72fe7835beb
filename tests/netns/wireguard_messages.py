"""The ports and messages by which the kernel tells WireGuard from the sleeve."""

HANDSHAKE = b"\x01\0\0\0".ljust(148, b"h")
ANSWER = b"\x02\0\0\0".ljust(76, b"a") + bytes(16)
COOKIE = b"\x03\0\0\0".ljust(64, b"c")
DATA = b"\x04\0\0\0".ljust(12, b"d") + bytes(4) + b"data"
WIREGUARD = [HANDSHAKE, ANSWER, COOKIE, DATA]
SLEEVE = [HANDSHAKE[1:], ANSWER[:-1] + b"a", HANDSHAKE + b"h", COOKIE[:-1], DATA.replace(b"\0d", b"\1d")]
