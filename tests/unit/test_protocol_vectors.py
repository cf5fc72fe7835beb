"""Fixed vectors pin the formats of docs/dev/protocol.md. If one changes, mixed clusters break.

The later tests read the vectors with only the primitives and the formulas of that page.
"""

import hmac
import json
from functools import partial
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from membership.handshake.session_lab import HELLO, ONE, TWO, Members, Wire, acceptor, dialler
from msgspec import msgpack
from nacl.bindings import crypto_scalarmult, crypto_secretbox_open
from nacl.signing import VerifyKey

from tulle.datapath.sleeve.commands import Keys
from tulle.datapath.sleeve.key_derivation import native_path, session_secret
from tulle.host.sleeve.ciphers import LIFETIME, Seal
from tulle.mesh.links.key_renewal import KeyRenewal
from tulle.node.nat_traversal.agreement import End, agree, common_secret, public_key
from tulle.node.nat_traversal.path_offers import SIGNED, Answer, Offer, encode
from tulle.node.nat_traversal.signatures import OfferSignatures
from unit.host.sleeve import sleeve_wire

FILE = Path(__file__).parents[1] / "data" / "protocol-vectors.json"
PRIVATE = b"\x11" * 32, b"\x22" * 32
"""The X25519 keys of the peers 1 and 2. The seeds of their host keys are 32 times the byte 1 and 2."""
SECRET = bytes(range(32))
FRAME = sleeve_wire.tap_frame(bytes(range(200)) * 2)


def as_hex(**values: bytes) -> dict[str, str]:
    return {name: value.hex() for name, value in values.items()}


def recorded(name: str) -> dict[str, bytes]:
    return {key: bytes.fromhex(text) for key, text in json.loads(FILE.read_text())[name].items()}


def handshake(are_members: bool) -> dict[str, str]:
    one, two = Members(1, b"secret"), Members(2, b"secret")
    if are_members:
        one.admit(TWO, two.own.public)
        two.admit(ONE, one.own.public)
    wire = Wire(dialler(one), acceptor(two)).run()
    return as_hex(dialler=wire.sent[0], acceptor=wire.sent[1], path_secret=wire.ends[0].session_key)


def datagrams(seal: Seal) -> dict[str, str]:
    wire, clock = sleeve_wire.Wire(), sleeve_wire.Clock()
    sender = sleeve_wire.sender(wire, Keys(SECRET, b""), size=400, seal=seal, clock=clock)
    sleeve_wire.say(sender, b"probe")
    sleeve_wire.send(sender, b"one", b"two")
    clock.now += LIFETIME
    sleeve_wire.send(sender, FRAME)
    return as_hex(**dict(zip(("message", "frames", "first", "last"), wire.datagrams, strict=True)))


def derivations() -> dict[str, str]:
    ends = End(ONE, public_key(PRIVATE[0])), End(TWO, public_key(PRIVATE[1]))
    path = native_path(TWO, SECRET, is_initiator=True, encrypted=True)
    relayed = common_secret(PRIVATE[0], *ends, None, b"tulle end to end 2")
    return as_hex(
        leader_index=path.send_index.to_bytes(8),
        leader_secret=path.keys.send,
        follower_secret=path.keys.receive,
        nat_leader_secret=agree(PRIVATE[0], *ends, SECRET).keys.send,
        relayed_session_7=session_secret(relayed, ONE, 7),
    )


def renewal() -> dict[str, str]:
    secrets = []
    keys = SimpleNamespace(accept_secret=secrets.append)
    one, two = (KeyRenewal(keys, SimpleNamespace(randbytes=lambda _, key=key: key), 1) for key in PRIVATE)
    (request,) = one.messages(1)
    two.receive(request, 0)
    return as_hex(request=request, reply=two.messages(0)[0], secret=secrets[0])


def signed_offer() -> dict[str, str]:
    offer = OfferSignatures(ONE, Members(1)).sign(Offer(7, public_key(PRIVATE[0]), (), SIGNED), TWO)
    answer = OfferSignatures(TWO, Members(2)).sign(
        Answer(7, public_key(PRIVATE[1]), (), SIGNED), ONE, offer.key
    )
    return as_hex(offer=encode(offer), answer=encode(answer))


VECTORS = {
    "handshake of members": partial(handshake, True),
    "handshake with the password": partial(handshake, False),
    "AES-256-GCM": partial(datagrams, Seal.AES_256_GCM),
    "ChaCha20-Poly1305": partial(datagrams, Seal.CHACHA20_POLY1305),
    "derivations": derivations,
    "renewal": renewal,
    "signed offer": signed_offer,
}


@pytest.mark.parametrize("name", VECTORS)
def test_the_code_produces_the_vector(name: str) -> None:
    assert VECTORS[name]() == as_hex(**recorded(name))


SHARED = crypto_scalarmult(PRIVATE[0], public_key(PRIVATE[1]))
IDS = ONE.to_bytes(6), TWO.to_bytes(6)


def extract(salt: bytes, secret: bytes) -> bytes:
    return hmac.digest(salt, secret, "sha256")


def expand(key: bytes, info: bytes) -> bytes:
    return hmac.digest(key, info + b"\x01", "sha256")


def verify(key: bytes, context: bytes, message: bytes, signature: bytes) -> None:
    VerifyKey(key).verify(bytes([len(context)]) + context + message, signature)


def test_the_handshake_follows_the_specification() -> None:
    vector = recorded("handshake of members")
    streams = {role: vector[role][HELLO:] for role in ("dialler", "acceptor")}

    def read(role: str, number: int, key: bytes) -> bytes:
        end = 4 + int.from_bytes(streams[role][:4])
        box, streams[role] = streams[role][4:end], streams[role][end:]
        return crypto_secretbox_open(
            box, (b"\xc0" if role == "dialler" else b"\x40") + number.to_bytes(23), key
        )

    transcript = sha256(b"tulle handshake 3" + vector["dialler"][:HELLO] + vector["acceptor"][:HELLO])
    key = extract(transcript.digest(), SHARED)
    for role in streams:
        body = read(role, 0, key)
        fields = msgpack.decode(body)
        assert fields["type"] == 1
        verify(fields["key"], f"tulle handshake 3 {role}".encode(), transcript.digest(), fields["signature"])
        transcript.update(body)
    transcript.update(read("dialler", 1, key))
    master = extract(transcript.digest(), SHARED)
    assert expand(master, b"tulle handshake 3 paths") == vector["path_secret"]
    assert all(b"Overlays" in read(role, 0, expand(master, b"tulle handshake 3")) for role in streams)


@pytest.mark.parametrize(
    ("name", "cipher"), [("AES-256-GCM", AESGCM), ("ChaCha20-Poly1305", ChaCha20Poly1305)]
)
def test_datagrams_follow_the_specification(name: str, cipher: type[AESGCM]) -> None:
    def decrypt(secret: bytes, unit: bytes) -> bytes:
        key = expand(secret, f"tulle sleeve key {name}".encode())
        return cipher(key).decrypt(bytes(4) + unit[8:16], unit[20:], unit[:20])

    vector = recorded(name)
    assert decrypt(SECRET, vector["message"]) == b"\0\5probe"
    assert decrypt(SECRET, vector["frames"]) == b"\0\3one\0\3two"
    assert decrypt(expand(SECRET, b"tulle sleeve next epoch"), vector["first"] + vector["last"][20:]) == FRAME


def test_secrets_and_signatures_follow_the_specification() -> None:
    def derive(secret: bytes, label: bytes) -> bytes:
        return expand(extract(b"", secret), b"tulle sleeve 1 " + label)

    def pair(purpose: bytes, proof: bytes) -> bytes:
        info = b"".join((purpose, *IDS, *map(public_key, PRIVATE)))
        return expand(extract(sha256(purpose + proof).digest(), SHARED), info)

    assert recorded("derivations") == {
        "leader_index": derive(SECRET, b"index of the leader")[:8],
        "leader_secret": derive(SECRET, b"key of the leader"),
        "follower_secret": derive(SECRET, b"key of the follower"),
        "nat_leader_secret": derive(pair(b"tulle shortcut 1", SECRET), b"key of the leader"),
        "relayed_session_7": derive(
            pair(b"tulle end to end 2", b""), b"session of " + IDS[0] + (7).to_bytes(8)
        ),
    }
    request, reply, secret = recorded("renewal").values()
    assert secret == expand(extract(request + reply, SHARED), b"tulle key renewal 1")
    answer = recorded("signed offer")["answer"]
    signed = IDS[1] + IDS[0] + answer[:-64] + public_key(PRIVATE[0])
    verify(Members(2).own.public, b"tulle rendezvous 3", signed, answer[-64:])
