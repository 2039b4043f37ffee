"""Parse, sign and verify `amq-bridge` envelopes of wires 1 and 2. No I/O."""

import base64
import binascii
import codecs
import hashlib
import io
import re

import msgspec
from nacl.exceptions import BadSignatureError
from nacl.signing import VerifyKey

from fleettrio.bridge.amq.message import MAX_MESSAGE_BYTES, Header
from fleettrio.bridge.amq.names import GENERATION, NAME
from fleettrio.bridge.amq.spool import WIRES, transfer_id
from fleettrio.bridge.keys import Identity, PublicKey
from fleettrio.bridge.refusals import Refused

MAX_ENVELOPE_BYTES = 16 * 1024 * 1024
_MAX_JSON = {1: MAX_ENVELOPE_BYTES, 2: 12 * 1024 * 1024}
_MAX_PAYLOAD = {1: MAX_MESSAGE_BYTES, 2: 8 * 1024 * 1024}
_CHUNK = 64 * 1024
_PAYLOAD_KEY = {1: "payload", 2: "payload_b64"}


class _Fields(msgspec.Struct, frozen=True):
    version: int
    transfer_id: str
    source_host: str
    source_handle: str
    dest_alias: str
    source_message_id: str
    thread_id: str
    payload_sha256: str
    key_generation: str
    signature: str


class _Json(_Fields, frozen=True, forbid_unknown_fields=True):
    """Decoding this allocates nothing for nested input, and does not copy the payload."""

    payload: msgspec.Raw = msgspec.Raw()
    payload_b64: msgspec.Raw = msgspec.Raw()


class Envelope(_Fields, frozen=True):
    """A well-formed envelope. Its claims are untrusted until `verify` accepts it."""

    payload: bytes

    @property
    def dest_host(self) -> str:
        return self.dest_alias.partition("/")[0]

    @property
    def dest_handle(self) -> str:
        return self.dest_alias.partition("/")[2]

    def id_on(self, wire: int) -> str:
        """Return the transfer id that is derived for this message on `wire`."""
        return transfer_id(wire, self.source_host, self.source_handle, self.source_message_id, self.dest_alias)


def _grammar(name: str, generation: str, text: str, digit: str) -> dict[str, re.Pattern[str]]:
    patterns = {
        "transfer_id": "[a-z0-9_][a-z0-9_-]{0,127}",
        "source_host": name,
        "source_handle": name,
        "dest_alias": f"{name}/{name}",
        "source_message_id": f"(?! ){text}(?<! )",
        "thread_id": f"(?! ){text}(?<! )",
        "payload_sha256": digit + "{64}",
        "key_generation": generation,
        "signature": digit + "{128}",
    }
    return {field: re.compile(pattern) for field, pattern in patterns.items()}


_GRAMMAR = {
    1: _grammar(NAME, GENERATION, r"[^\x00-\x1f\x7f-\x9f]{1,1024}", "[0-9a-fA-F]"),
    2: _grammar(f"(?!_){NAME}", f"(?!_){NAME}", r"[ -\[\]-~]{1,200}", "[0-9a-f]"),
}
_SIGNED_FIELDS = tuple(field for field in _Fields.__struct_fields__ if field != "signature")
_QUOTES = 2 * (11 + 10)
"""An envelope has 11 keys and 10 string values."""


def parse(data: bytes) -> Envelope:
    """Decode an envelope and check everything that needs no key, or raise `Refused`."""
    fields = _decode_json(data)
    wire = fields.version
    if wire not in WIRES:
        raise Refused("version", f"wire {wire} is not supported")
    _check_size("envelope", data, _MAX_JSON[wire])
    text = getattr(fields, _PAYLOAD_KEY[wire])
    if bytes(memoryview(text)[:1]) != b'"':
        raise Refused("malformed", f"wire {wire} requires the string `{_PAYLOAD_KEY[wire]}`")
    # The decoder lets a repeated key overwrite the first, so count the quotes that are not escaped.
    if data.count(b'"') - data.replace(b"\\\\", b"").count(b'\\"') != _QUOTES:
        raise Refused("malformed", "a field is repeated, or belongs to the other wire")
    values = {field: getattr(fields, field) for field in _Fields.__struct_fields__}
    envelope = Envelope(**values, payload=_decode_payload(wire, text))
    _check_fields(envelope)
    if wire != 1 and envelope.transfer_id != envelope.id_on(wire):  # on wire 1, the sender may choose the id
        raise Refused("malformed", "transfer_id does not match the source, message id and destination")
    digest = hashlib.sha256(envelope.payload).hexdigest()
    if digest != envelope.payload_sha256.lower():
        raise Refused("digest", "the payload does not match payload_sha256")
    return msgspec.structs.replace(envelope, payload_sha256=digest)


def sign(identity: Identity, wire: int, handle: str, destination: str, header: Header, message: bytes) -> Envelope:
    """Wrap an AMQ message, or raise `Refused` if the wire cannot carry it. The result is deterministic."""
    unsigned = Envelope(
        version=wire,
        transfer_id=transfer_id(wire, identity.host, handle, header.id, destination),
        source_host=identity.host,
        source_handle=handle,
        dest_alias=destination,
        source_message_id=header.id,
        thread_id=header.thread,
        payload_sha256=hashlib.sha256(message).hexdigest(),
        key_generation=identity.generation,
        signature="",
        payload=message,
    )
    envelope = msgspec.structs.replace(unsigned, signature=identity.key.sign(signed_bytes(unsigned)).signature.hex())
    _check_fields(envelope)
    return envelope


def verify(envelope: Envelope, key: PublicKey) -> None:
    """Raise `Refused` unless `key` signed the envelope."""
    if envelope.key_generation != key.generation:
        raise Refused(
            "key-generation",
            f"signed with generation {envelope.key_generation} of {key.host}, but {key.generation} is trusted",
        )
    try:
        VerifyKey(bytes.fromhex(key.public)).verify(signed_bytes(envelope), bytes.fromhex(envelope.signature))
    except BadSignatureError:
        raise Refused("signature", f"not signed by the trusted key of {key.host}") from None


def encode(envelope: Envelope) -> bytes:
    fields = msgspec.structs.asdict(envelope)
    payload = fields.pop("payload")
    split = len(payload) - len(payload) % 3  # so that removing the padding copies only the last group
    start = msgspec.json.encode(fields | {_PAYLOAD_KEY[envelope.version]: ""}).removesuffix(b'"}')
    return b"".join(
        [start, base64.b64encode(memoryview(payload)[:split]), _last_group(envelope.version, payload), b'"}']
    )


def signed_bytes(envelope: Envelope) -> bytes:
    """Return the canonical form, which covers the payload through its digest."""
    label = f"amq-bridge-envelope-v{envelope.version}"
    values = {field: str(getattr(envelope, field)) for field in _SIGNED_FIELDS}
    if envelope.version == 1:
        return "\n".join([label, *map("=".join, values.items())]).encode()
    return b"".join(len(part).to_bytes(4, "big") + part for part in map(str.encode, [label, *values.values()]))


def _decode_json(data: bytes) -> _Json:
    _check_size("envelope", data, MAX_ENVELOPE_BYTES)
    data = data.removeprefix(codecs.BOM_UTF8)
    try:
        return msgspec.json.decode(data, type=_Json)
    except (msgspec.ValidationError, UnicodeDecodeError, RecursionError) as error:
        raise Refused("malformed", f"not an envelope: {error}") from None
    except msgspec.DecodeError as error:
        if data[:1] in (b"", b"{", b"\0") and b"}" not in data:  # some programs allocate a file before filling it
            raise Refused("truncated", f"the envelope is incomplete after {len(data)} bytes") from None
        raise Refused("malformed", f"not an envelope in UTF-8: {error}") from None


def _last_group(wire: int, payload: bytes) -> bytes:
    """Encode the bytes after the last complete base64 group. Only these have more than one spelling."""
    return base64.b64encode(payload[len(payload) // 3 * 3 :]).rstrip(b"=" if wire == 2 else b"")


def _decode_payload(wire: int, string: msgspec.Raw) -> bytes:
    """Decode a JSON string of base64 in chunks, so that a large payload is held only once."""
    text, output = memoryview(string)[1:-1], io.BytesIO()
    try:
        if re.search(rb"\\", text):  # some JSON encoders escape `/` or `=`
            text = memoryview(msgspec.json.decode(string, type=str).encode())
        for start in range(0, len(text), _CHUNK):
            chunk = bytes(text[start : start + _CHUNK])
            output.write(binascii.a2b_base64(chunk + b"=" * (-len(chunk) % 4), strict_mode=True))
    except ValueError, msgspec.DecodeError:
        raise Refused("malformed", "the payload is not base64") from None
    payload = output.getvalue()
    split = len(payload) // 3 * 4
    if re.search(b"=", text[:split]) or bytes(text[split:]) != _last_group(wire, payload):
        raise Refused("malformed", f"the payload is not canonical base64 for wire {wire}")
    return payload


def _check_fields(envelope: Envelope) -> None:
    for field, pattern in _GRAMMAR[envelope.version].items():
        if not pattern.fullmatch(value := getattr(envelope, field)):
            raise Refused("malformed", f"{field} {value[:80]!r} is not valid on wire {envelope.version}")
    if not envelope.payload:
        raise Refused("malformed", "the payload is empty")
    _check_size("payload", envelope.payload, _MAX_PAYLOAD[envelope.version])


def _check_size(noun: str, data: bytes, limit: int) -> None:
    if len(data) > limit:
        raise Refused("too-large", f"the {noun} has {len(data)} bytes, the limit is {limit}")
