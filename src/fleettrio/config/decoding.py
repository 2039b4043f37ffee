"""A table of a TOML file as a frozen type: every good value taken, each bad one a problem of its own, with its key.

What a decoder says of a bad value, in plain words: `must be a list, not a text`.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

import msgspec

__all__ = ("complaint", "decode_section", "nearest")

_TYPES = {
    "str": "a text",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "array": "a list",
    "object": "a table",
    "bytes": "base64",
    "null": "nothing",
}
_BOUNDS = {">": "above", ">=": "at least", "<": "below", "<=": "at most"}
_PLACE = re.compile(r"(?P<what>.+) - at `\$\.?(?P<place>[^`]*)`", re.DOTALL)
_TYPE = re.compile(r"Expected `(?P<wanted>[^`]+)`, got `(?P<got>[^`]+)`")
_BOUND = re.compile(r"Expected `(?P<type>int|float)` (?P<sign>[<>]=?) (?P<bound>\S+)")
_LENGTH = re.compile(r"Expected `(?P<type>\w+)` of length (?P<sign>[<>]=?) (?P<bound>\d+)")
_CHOICE = re.compile(r"Expected `str` matching regex '\^\((?P<words>[\w|-]+)\)\$'")

_Section = TypeVar("_Section", bound=msgspec.Struct)


def complaint(problem: msgspec.ValidationError, name: str = "") -> str:
    """One sentence. `name`: of the value, put before the place in it that is meant, if there is one.

    What is not known is said as it was said to us.
    """
    said = str(problem)
    if found := _PLACE.fullmatch(said):
        said, place = found["what"], found["place"]
        name = f"{name}{'' if place.startswith('[') or not name else '.'}{place}"
    said = _must(said) if said.startswith("Expected") else said
    return f"{name}: {said}" if name else said


def _must(said: str) -> str:
    if found := _TYPE.fullmatch(said):
        return f"must be {_kinds(found['wanted'])}, not {_kinds(found['got'])}"
    if found := _BOUND.fullmatch(said):
        bound = f"{float(found['bound']):.15g}"
        return f"must be {_BOUNDS[found['sign']]} {bound}"
    if found := _LENGTH.fullmatch(said):
        unit = "characters" if found["type"] == "str" else "entries"
        return f"must have {_BOUNDS[found['sign']]} {found['bound']} {unit}"
    if found := _CHOICE.fullmatch(said):
        return f"must be one of {found['words'].replace('|', ', ')}"
    return f"is not right: {said}"


def _kinds(names: str) -> str:
    return " or ".join(_TYPES.get(name, name) for name in names.split(" | "))


def decode_section(kind: type[_Section], name: str, table: Mapping[str, Any], problems: list[str]) -> _Section:
    """The section with every good value in it; each bad one becomes a problem of its own."""
    fields = {field.name: field for field in msgspec.structs.fields(kind)}
    good: dict[str, Any] = {}
    for key, value in table.items():
        if key not in fields:
            problems.append(f"{name}.{key}: no such key{nearest(key, fields)}")
            continue
        try:
            good[key] = msgspec.convert(value, fields[key].type)
        except msgspec.ValidationError as error:
            said = complaint(error, f"{name}.{key}")
            problems.append(f"{said} (it is {msgspec.json.encode(value).decode()})" if _showable(value) else said)
    return kind(**good)


def _showable(value: Any) -> bool:
    """Numbers and switches are worth repeating; a text may be a secret that strayed into the wrong key."""
    return isinstance(value, int | float | bool)


def nearest(word: str, known: Iterable[str]) -> str:
    """`; did you mean "x"?`, or the whole list when nothing is near."""
    known = tuple(known)
    near = difflib.get_close_matches(word, known, n=1, cutoff=0.6)
    return f'; did you mean "{near[0]}"?' if near else f" (there are: {' '.join(known)})"
