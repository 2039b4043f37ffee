"""The schema of a header: its fields, their constraints, and the rules for each message kind.

1. Reading and writing apply the same checks, in this order: individual fields, required fields, the destination allowed
   for the kind, and its maximum lifetime.
2. Unknown fields are preserved. An unknown kind is accepted with any optional fields.
"""

import enum
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from fleettrio._pure.forms import is_gid, is_key, is_msg_id, is_name, is_trace_id, is_word
from fleettrio._pure.header import Value, decode_header, encode_header
from fleettrio.errors import MalformedEnvelope, UnsupportedVersion


class Form(enum.IntEnum):
    """The type and syntax of a field's value."""

    WORD = 0
    MSG_ID = 1
    TRACE_ID = 2
    GID = 3
    NAME = 4
    KEY = 5
    PRINTABLE = 6
    """Text of `minimum` to `maximum` characters."""
    CHOICE = 7
    """One of `choices`."""
    BYTES = 8
    """A byte string of `minimum` to `maximum` bytes."""
    NUMBER = 9
    """An integer from `minimum` to `maximum`."""
    FLAG = 10


_TEXTS = {
    Form.WORD: is_word,
    Form.MSG_ID: is_msg_id,
    Form.TRACE_ID: is_trace_id,
    Form.GID: is_gid,
    Form.NAME: is_name,
    Form.KEY: is_key,
}
_TYPES: Mapping[Form, tuple[type, str]] = {
    **dict.fromkeys(Form, (str, "text")),
    Form.BYTES: (bytes, "bytes"),
    Form.NUMBER: (int, "a number"),
    Form.FLAG: (bool, "true or false"),
}


class Field(msgspec.Struct, frozen=True):
    """A header field. `name` is its wire name, and `requirement` describes valid values in error messages."""

    name: str
    attribute: str
    form: Form
    requirement: str
    minimum: int = 0
    maximum: int = 0
    choices: frozenset[str] = frozenset()

    def accepts(self, value: Any) -> bool:
        """Return whether `value`, already known to have the right type, has valid syntax and is within bounds."""
        match self.form:
            case Form.NUMBER:
                return bool(self.minimum <= value <= self.maximum)
            case Form.BYTES:
                return self.minimum <= len(value) <= self.maximum
            case Form.PRINTABLE:
                return self.minimum <= len(value) <= self.maximum and value.isprintable()
            case Form.CHOICE:
                return value in self.choices
            case Form.FLAG:
                return True
            case form:
                return _TEXTS[form](value)


class KindRule(msgspec.Struct, frozen=True):
    """The additional requirements for one message kind."""

    longest_ms: int
    """The maximum of `expiresAt - ts`."""
    longest_now_ms: int
    """The maximum of `expiresAt - ts` if `when` is `now`."""
    needs: tuple[str, ...] = ()
    target: str = ""
    """The required destination: `inbox` (a gid), `host`, or the first segment of a routing key. Empty allows any."""
    target_name: str = ""
    salt: bytes = b""
    """The required `fromSalt`. Empty allows any."""


class Layout[T]:
    """Converts between headers and instances of the struct `cls`, validating in both directions."""

    def __init__(
        self,
        cls: type[T],
        version: int,
        fields: Sequence[Field],
        always: Sequence[str],
        kinds: Mapping[str, KindRule],
        other_kind: KindRule,
    ) -> None:
        """Create a layout for `cls`.

        `cls` must have one attribute per item of `fields`, in order, followed by `extra` for unknown fields; otherwise
        `TypeError` is raised. Absent fields are None. `always` names the fields that every kind requires.
        """
        if getattr(cls, "__struct_fields__", ()) != (*(field.attribute for field in fields), "extra"):
            raise TypeError(f"{cls.__name__} does not have the attributes of this layout")
        self._cls: Callable[..., T] = cls
        self._version = version
        self._fields = {field.name: field for field in fields}
        self._always = tuple(always)
        self._kinds = dict(kinds)
        self._other_kind = other_kind

    def read(self, header: bytes) -> T:
        """Decode and validate a header.

        Raises `MalformedEnvelope` if the encoding is not canonical or a field is missing, of the wrong type or out of
        range. Raises `UnsupportedVersion` for a newer major version.
        """
        fields = decode_header(header)
        self._check(fields)
        extra = {name: value for name, value in fields.items() if name not in self._fields and name != "v"}
        return self._cls(*map(fields.get, self._fields), extra)

    def write(self, record: T) -> bytes:
        """Encode `record` as a canonical header. Raises `MalformedEnvelope` naming the invalid field."""
        fields: dict[str, Value] = {"v": self._version}
        for name, field in self._fields.items():
            value = getattr(record, field.attribute)
            if value is not None:
                fields[name] = value
        extra: Mapping[str, Value] = record.extra  # type: ignore[attr-defined]
        for name, value in extra.items():
            if name == "v" or name in self._fields:
                raise MalformedEnvelope(f"field {name!a} is a known field and cannot be in `extra`")
            fields[name] = value
        self._check(fields)
        return encode_header(fields)

    def _check(self, fields: Mapping[str, Value]) -> None:
        version = fields.get("v")
        if type(version) is not int or version < 1:
            raise MalformedEnvelope("field 'v' must be a version number of at least 1")
        if version != self._version:
            raise UnsupportedVersion(f"version {version}; this gateway supports version {self._version}")
        for name, value in fields.items():
            field = self._fields.get(name)
            if field is None:
                continue
            kind, kind_name = _TYPES[field.form]
            # isinstance() treats bool as int, but the wire format does not. A StrEnum is text to both.
            if isinstance(value, bool) is not (kind is bool) or not isinstance(value, kind):
                raise MalformedEnvelope(f"field '{name}' must be {kind_name}")
            if not field.accepts(value):
                raise MalformedEnvelope(f"field '{name}' must be {field.requirement}")
        for name in self._always:
            if name not in fields:
                raise MalformedEnvelope(f"field '{name}' is missing")
        self._check_kind(fields, self._kinds.get(str(fields["kind"]), self._other_kind))

    def _check_kind(self, fields: Mapping[str, Value], rule: KindRule) -> None:
        kind, to = str(fields["kind"]), str(fields["to"])
        for name in rule.needs:
            if name not in fields:
                raise MalformedEnvelope(f"field '{name}' is missing; {kind} needs it")
        if rule.salt and fields["fromSalt"] != rule.salt:
            raise MalformedEnvelope(f"field 'fromSalt' must be the gateway's: {kind} is always from the gateway")
        # Each kind has one type of routing key, so control messages never reach an inbox, and vice versa.
        target = to.partition(".")[0] if "." in to else ("inbox" if is_gid(to) else "host")
        if rule.target and target != rule.target:
            raise MalformedEnvelope(f"field 'to' must be {rule.target_name} for {kind}")
        lifetime = int(fields["expiresAt"]) - int(fields["ts"])
        if lifetime < 0:
            raise MalformedEnvelope("field 'expiresAt' must not be before 'ts'")
        maximum = rule.longest_now_ms if fields.get("when") == "now" else rule.longest_ms
        if lifetime > maximum:
            raise MalformedEnvelope(f"field 'expiresAt' must be at most {maximum} ms after 'ts' for {kind}")
