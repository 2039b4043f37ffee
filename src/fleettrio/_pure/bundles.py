"""Pack several signed messages into one AMQP body (`docs/reference/wire.md`).

A bundle is `BUNDLE_MAGIC` and then, for each member, its header, signature, proof and body. Each of the four has a
length prefix of two bytes.
"""

from fleettrio._pure.tables import DecodeError, take_counted

BUNDLE_MAGIC = b"FTB1"
MAX_MEMBERS = 64
_MAX_PART = 0xFFFF

Member = tuple[bytes, bytes, bytes, bytes]


def pack_bundle(members: list[Member]) -> bytes:
    """Return the bundle of 1 to 64 members. Raises `ValueError` if it cannot hold them."""
    if not 1 <= len(members) <= MAX_MEMBERS:
        raise ValueError(f"a bundle has 1 to {MAX_MEMBERS} members, not {len(members)}")
    chunks = [BUNDLE_MAGIC]
    for header, sig, proof, body in members:
        for part in (header, sig, proof, body):
            if len(part) > _MAX_PART:
                raise ValueError(f"a part of a bundle has at most {_MAX_PART} bytes, not {len(part)}")
            chunks += len(part).to_bytes(2, "big"), part
    return b"".join(chunks)


def unpack_bundle(data: bytes) -> list[Member]:
    """Return the members, or an empty list unless `data` is exactly one bundle. Never raises."""
    if not data.startswith(BUNDLE_MAGIC):
        return []
    members: list[Member] = []
    at = len(BUNDLE_MAGIC)
    try:
        while at < len(data) and len(members) < MAX_MEMBERS:
            header, at = take_counted(data, at, 2)
            sig, at = take_counted(data, at, 2)
            proof, at = take_counted(data, at, 2)
            body, at = take_counted(data, at, 2)
            members.append((header, sig, proof, body))
    except DecodeError:
        return []
    return members if at == len(data) else []
