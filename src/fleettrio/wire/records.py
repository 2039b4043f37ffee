"""Base classes and field constraints for the message bodies in `fleettrio.wire.bodies`.

A body is a frozen struct whose fields carry constraints, as in `name: Annotated[str, a_word]`. msgspec checks types and
bounds while it builds the struct. Predicates are then applied to all values of a field at once. Invalid input is read a
second time, field by field, to produce a precise error message.

On the wire, field names are in camel case and fields equal to their default are omitted.
"""

import functools
import itertools
import types
import typing
from collections.abc import Callable, Collection, Iterable, Mapping
from operator import attrgetter
from typing import Annotated, Any, ClassVar, Self

import msgspec

from fleettrio.errors import MalformedEnvelope
from fleettrio.wire.gids import is_gid, is_msg_id, is_name
from fleettrio.wire.plain import dump_ordered, dump_plain, load_plain

__all__ = (
    "MAX_BODY",
    "Body",
    "OpenBody",
    "Record",
    "Words",
    "a_flag",
    "a_gid",
    "a_leaf",
    "a_line",
    "a_map",
    "a_msg_id",
    "a_number",
    "a_salt",
    "a_signed_number",
    "a_word",
    "an_entity_name",
    "bytes_of",
    "bytes_up_to",
    "form",
    "list_of",
    "one_of",
    "text_up_to",
)

MAX_BODY = 256 * 1024
_MAX_DEPTH = 4
_MAX_NUMBER = 2**53
_MAX_LIST = 20_000
_PREDICATE = "holds"


# --- field constraints --------------------------------------------------------------------------


def form(words: str, holds: Callable[[Any], bool], most: int | None = None) -> msgspec.Meta:
    """Build a constraint from the predicate `holds`, its description `words` and the maximum length `most`."""
    return msgspec.Meta(description=words, extra={_PREDICATE: holds}, max_length=most)


def text_up_to(most: int) -> msgspec.Meta:
    return msgspec.Meta(description=f"text of at most {most} characters", max_length=most)


def bytes_of(length: int) -> msgspec.Meta:
    return msgspec.Meta(description=f"{length} bytes", min_length=length, max_length=length)


def bytes_up_to(most: int) -> msgspec.Meta:
    return msgspec.Meta(description=f"at most {most} bytes", max_length=most)


def one_of(*words: str) -> msgspec.Meta:
    return form("one of " + ", ".join(words), frozenset(words).__contains__)


def list_of(most: int = _MAX_LIST) -> msgspec.Meta:
    return msgspec.Meta(description=f"a list of at most {most} items", max_length=most)


def _is_entity_name(value: str) -> bool:
    return is_name(value) or value == "human"


a_number = msgspec.Meta(description="a non-negative number", ge=0, le=_MAX_NUMBER)
a_signed_number = msgspec.Meta(description="a number", ge=-_MAX_NUMBER, le=_MAX_NUMBER)
a_flag = msgspec.Meta(description="true or false")
a_map = msgspec.Meta(description="a map")
a_gid = form("a gid", is_gid)
a_msg_id = form("a msgId", is_msg_id)
a_word = form("at most 64 printable characters", str.isprintable, 64)
an_entity_name = form("an agent's name", _is_entity_name)
a_line = text_up_to(4096)
a_leaf = bytes_of(32)
a_salt = bytes_of(16)
Words = Annotated[tuple[Annotated[str, a_word], ...], list_of(256)]


# --- base classes -------------------------------------------------------------------------------


class Record(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    """A struct that is encoded as a map and validated against the constraints of its fields."""

    def to_map(self) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for field in _canonical_fields(type(self)):
            value = getattr(self, field.name)
            if value != field.default:
                fields[field.encode_name] = value if type(value) in _PLAIN else _to_plain(value)
        return fields

    @classmethod
    def from_map(cls, value: object) -> Self:
        try:
            record = msgspec.convert(value, cls, builtin_types=(bytes,))
        except msgspec.ValidationError:
            return _read_field_by_field(cls, value)
        return record if _all_valid(cls, (record,)) else _read_field_by_field(cls, value)


class Body(Record, frozen=True):
    """A record that forms a complete message body."""

    max_size: ClassVar[int] = MAX_BODY

    def to_bytes(self) -> bytes:
        """Encode the body as canonical CBOR. Raises `MalformedEnvelope` if `from_bytes` would reject it."""
        fields = self.to_map()
        self.from_map(fields)
        return dump_ordered(fields, what="body", limit=self.max_size)

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Decode a body, checking its size first. Raises `MalformedEnvelope`."""
        return cls.from_map(load_plain(data, what="body", limit=cls.max_size, depth=_MAX_DEPTH))


class OpenBody(Body, frozen=True):
    """A body that contains arbitrary plain values, whose maps must be sorted on encoding."""

    def to_bytes(self) -> bytes:
        data = dump_plain(self.to_map())
        self.from_bytes(data)
        return data


@functools.cache
def _canonical_fields(cls: type[Record]) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Return the fields of `cls` in canonical CBOR order."""
    return tuple(sorted(msgspec.structs.fields(cls), key=lambda field: (len(field.encode_name), field.encode_name)))


_PLAIN = frozenset({str, int, bytes, bool})
_LISTS = (list, tuple)


def _to_plain(value: Any) -> Any:
    if isinstance(value, Record):
        return value.to_map()
    if isinstance(value, tuple):
        return [item if type(item) in _PLAIN else _to_plain(item) for item in value]
    return dict(value) if isinstance(value, Mapping) else value


# --- batch validation: one receipt can list 256 messages ----------------------------------------

_Validator = Callable[[Iterable[Any]], bool]


def _all_valid(cls: type[Record], records: Collection[Record]) -> bool:
    return all(validate(map(get, records)) for get, validate in _validators(cls))


@functools.cache
def _validators(cls: type[Record]) -> tuple[tuple[Callable[[Record], Any], _Validator], ...]:
    """Return a getter and a validator for each field that has a predicate, directly or on its contents."""
    validators = ((field.name, _validator_for(field.type)) for field in msgspec.structs.fields(cls))
    return tuple((attrgetter(name), validate) for name, validate in validators if validate)


def _validator_for(kind: Any) -> _Validator | None:
    kind, meta, item = _split_annotation(kind)
    if isinstance(kind, type) and issubclass(kind, Record):
        return lambda values: _all_valid(kind, [value for value in values if value is not None])
    if item is not None:
        validate = _validator_for(item)
        return None if validate is None else lambda values: validate(itertools.chain.from_iterable(values))
    if not meta or not meta.extra:
        return None
    predicate = meta.extra[_PREDICATE]
    return lambda values: all(map(predicate, values))


def _split_annotation(kind: Any) -> tuple[Any, Any, Any]:
    """Split an annotation into its type, constraint and item type. `X | None` is treated as `X`."""
    if typing.get_origin(kind) in (typing.Union, types.UnionType):
        [kind] = [one for one in typing.get_args(kind) if one is not types.NoneType]
    meta = None
    if typing.get_origin(kind) is Annotated:
        kind, meta = typing.get_args(kind)
    return kind, meta, typing.get_args(kind)[0] if typing.get_origin(kind) is tuple else None


# --- error reporting ----------------------------------------------------------------------------


def _read_field_by_field[R: "Record"](cls: type[R], value: object) -> R:
    """Convert `value` like `Record.from_map`, but one field at a time, so that an error can name the field."""
    if type(value) is not dict:
        raise ValueError(a_map.description)
    read: dict[str, Any] = {}
    name = ""
    try:
        for field in _canonical_fields(cls):
            name = field.encode_name
            if name in value:
                read[field.name] = _read(field.type, value[name])
            elif field.required:
                raise MalformedEnvelope(f"body: `{name}` is missing")
    except ValueError as error:
        raise MalformedEnvelope(f"body: `{name}` must be {error}") from None
    return cls(**read)


def _read(annotated: Any, value: Any) -> Any:
    """Convert one value. Raises `ValueError` with the description of the constraint that it violates."""
    kind, meta, item = _split_annotation(annotated)
    if isinstance(kind, type) and issubclass(kind, Record):
        return kind.from_map(value)
    try:
        if item is not None and type(value) in _LISTS and len(value) <= meta.max_length:
            return tuple(_read(item, one) for one in value)
        read = msgspec.convert(value, annotated, builtin_types=(bytes,))
    except msgspec.ValidationError:
        raise ValueError(meta.description) from None
    if meta and meta.extra and not meta.extra[_PREDICATE](read):
        raise ValueError(meta.description)
    return read
