"""Decode TOML tables into frozen structs, and rephrase msgspec's validation errors for users.

Each invalid value is reported separately under its key, as in `broker.uris: must be a list, not a string`.
"""

import difflib
import functools
import re
from collections.abc import Iterable, Mapping
from typing import Any, Literal, get_args, get_origin

import msgspec

_TYPES = {
    "str": "a string",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "array": "a list",
    "object": "a table",
    "bytes": "base64",
    "null": "null",
}
_BOUNDS = {">": "above", ">=": "at least", "<": "below", "<=": "at most"}
_UNITS = {"str": "characters", "bytes": "bytes"}
_LOCATION = re.compile(r"(?P<what>.+) - at (?:`key` in )?`\$\.?(?P<place>[^`]*)`", re.DOTALL)
_TYPE = re.compile(r"Expected `(?P<wanted>[^`]+)`, got `(?P<got>[^`]+)`")
_BOUND = re.compile(r"Expected `(?P<type>int|float)` (?P<sign>[<>]=?) (?P<bound>\S+)")
_LENGTH = re.compile(r"Expected `(?P<type>\w+)` of length (?P<sign>[<>]=?) (?P<bound>\d+)")
_CHOICE = re.compile(r"Expected `str` matching regex '\^\((?P<words>[\w|-]+)\)\??\$'")
_PATTERN = re.compile(r"Expected `str` matching regex (?P<pattern>.+)")

_fields_of = functools.cache(msgspec.structs.fields)  # it evaluates each annotation


def describe_error(problem: msgspec.ValidationError, name: str = "") -> str:
    """Rephrase a validation error as one sentence, prefixed with `name` and the path to the invalid value.

    Errors of an unrecognised form keep msgspec's wording.
    """
    message = str(problem)
    if found := _LOCATION.fullmatch(message):
        message, place = found["what"], found["place"]
        name = f"{name}{place}" if place.startswith("[") else ".".join(filter(None, (name, place)))
    message = _requirement(message) if message.startswith("Expected") else message
    return f"{name}: {message}" if name else message


def _requirement(message: str) -> str:
    if found := _TYPE.fullmatch(message):
        return f"must be {_type_names(found['wanted'])}, not {_type_names(found['got'])}"
    if found := _BOUND.fullmatch(message):
        bound = f"{float(found['bound']):.15g}"
        return f"must be {_BOUNDS[found['sign']]} {bound}"
    if found := _LENGTH.fullmatch(message):
        unit = _UNITS.get(found["type"], "entries")
        return f"must have {_BOUNDS[found['sign']]} {found['bound']} {unit}"
    if found := _CHOICE.fullmatch(message):
        return f"must be one of {found['words'].strip('|').replace('|', ', ')}"
    if found := _PATTERN.fullmatch(message):
        return f"must match the regular expression {found['pattern']}"
    return f"is invalid: {message}"


def _type_names(names: str) -> str:
    return " or ".join(_TYPES.get(name, name) for name in names.split(" | "))


def decode_section[Section: msgspec.Struct](
    kind: type[Section], name: str, table: Mapping[str, Any], problems: list[str]
) -> Section:
    """Build a section from the valid values in `table`, and append an error to `problems` for each other value."""
    fields = {field.name: field for field in _fields_of(kind)}
    valid: dict[str, Any] = {}
    for key, value in table.items():
        place = f"{name}.{key}" if name else key
        if key not in fields:
            problems.append(f"{place}: no such key{suggest(key, fields)}")
            continue
        choices = _choices(fields[key].type)
        try:
            valid[key] = msgspec.convert(_chosen(value, choices), fields[key].type)
        except msgspec.ValidationError as error:
            message = describe_error(error, place)
            if choices:
                wanted = "one of" if get_origin(fields[key].type) is Literal else "a list with any of"
                message = f"{place}: must be {wanted} {', '.join(choices)}"
            elif form := _form(fields[key].type):
                message = f"{place}: must be {form}"
            problems.append(f"{message} (got {msgspec.json.encode(value).decode()})" if _showable(value) else message)
    return kind(**valid)


def _choices(kind: Any) -> tuple[str, ...]:
    """Return the words that a `Literal` type, or a list of one, allows."""
    if get_origin(kind) is Literal:
        return get_args(kind)
    return _choices(get_args(kind)[0]) if get_origin(kind) in (tuple, list) else ()


def _form(kind: Any) -> str:
    """Return the description of a type's pattern, which is clearer than the regular expression."""
    return next((meta.description or "" for meta in get_args(kind) if getattr(meta, "pattern", None)), "")


def _chosen(value: Any, choices: tuple[str, ...]) -> Any:
    """Replace a string, or each one in a list, with the choice that differs from it only in case or blanks."""
    if isinstance(value, list) and choices:
        return [_chosen(item, choices) for item in value]
    if isinstance(value, str):
        return next((choice for choice in choices if choice.lower() == value.strip().lower()), value)
    return value


def _showable(value: Any) -> bool:
    """Return whether an error may quote the value. A string could be a secret placed under the wrong key."""
    return isinstance(value, int | float | bool)


def suggest(word: str, known: Iterable[str]) -> str:
    """Return an error suffix that suggests the closest known word, or lists them all if none is close."""
    known = tuple(known)
    near = difflib.get_close_matches(word, known, n=1, cutoff=0.6) or [k for k in known if k == word.lower()]
    return f'; did you mean "{near[0]}"?' if near else f" (available: {' '.join(known)})"
