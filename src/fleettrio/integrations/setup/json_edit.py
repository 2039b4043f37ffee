"""Our parts of somebody else's JSON: put in, found, taken out, with every other byte left as it is.

Rules: an entry goes behind the last one, in the manner of its neighbours (indentation, line ends, a comma after the
last entry or none). Taking out is the exact reverse of putting in: `without(with_parts(text)) == text`, also when
others were added in between. Containers that were made for our parts go with the last of them; those that were there
stay, also empty.

JSON as people write it (comments, a comma too many), read into values that know where in the text they stand.

Only reading is here; `jsonparts` changes the text. Accepted beyond JSON: `//` and `/* */` comments, and a comma after
the last entry. Everything else that is not JSON is refused with its line: a file that its harness cannot read either is
not ours to mend.
"""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any

import msgspec

__all__ = (
    "BrokenText",
    "Node",
    "Ours",
    "Part",
    "Path",
    "containers",
    "has_all",
    "read_json",
    "skip_trivia",
    "with_parts",
    "without",
)

DEEPEST = 100
"""Levels. No settings file comes near, and Python's own stack holds it."""
_TRIVIA = re.compile(r"(?:[ \t\r\n]+|//[^\n]*|/\*.*?\*/)*", re.DOTALL)
_STRING = re.compile(r'"(?:[^"\\\x00-\x1f]|\\.)*"')
_PLAIN = re.compile(r"-?[0-9][0-9eE.+-]*|[A-Za-z]+")

Path = tuple[str, ...]
"""Names from the root; an element of an array is called ``""``."""
Ours = Callable[[Path, Any], bool]
"""Whether the value at a path is a part of ours, of this version or another."""

_BLANKS = " \t\r\n"
_INDENT = "  "


class BrokenText(Exception):
    """What is wrong, and in which line."""


@dataclasses.dataclass(slots=True)
class Node:
    """A value and where it stands: `text[start:end]`."""

    value: Any
    start: int
    end: int = 0
    key: str = ""
    key_start: int = 0
    """Of a member: its name, and where that begins."""
    entries: list[Node] = dataclasses.field(default_factory=list)
    """Members of an object, elements of an array, in the order of the text."""
    last_comma: int = -1
    """Where the comma after the last entry stands; -1 without one."""

    @property
    def begins(self) -> int:
        return self.key_start or self.start

    def member(self, key: str) -> Node | None:
        """The member that counts: of several with one name, the last."""
        found = [entry for entry in self.entries if entry.key == key] if isinstance(self.value, dict) else []
        return found[-1] if found else None


def read_json(text: str) -> Node:
    """The tree of a text; an empty one has an empty object at its end. Raises `BrokenText`."""
    reader = _Reader(text)
    at = reader.trivia(0)
    if at == len(text):
        return Node({}, at, at)
    root = reader.value(at, 0)
    end = reader.trivia(root.end)
    if end != len(text):
        raise reader.broken(end, "nothing more is expected here")
    return root


def skip_trivia(text: str, at: int) -> int:
    """Where the blanks and comments from `at` on are over."""
    found = _TRIVIA.match(text, at)
    assert found is not None, "it matches nothing, too"
    return found.end()


class _Reader:
    def __init__(self, text: str) -> None:
        self._text = text

    def broken(self, at: int, what: str) -> BrokenText:
        return BrokenText(f"line {self._text.count(chr(10), 0, at) + 1}: {what}")

    def trivia(self, at: int) -> int:
        end = skip_trivia(self._text, at)
        if self._text.startswith("/*", end):
            raise self.broken(end, "this comment does not end")
        return end

    def value(self, at: int, depth: int) -> Node:
        if depth > DEEPEST:
            raise self.broken(at, f"more than {DEEPEST} levels")
        first = self._text[at : at + 1]
        if first == "{":
            return self._object(at, depth)
        if first == "[":
            return self._array(at, depth)
        found = _STRING.match(self._text, at) if first == '"' else _PLAIN.match(self._text, at)
        if found is None:
            raise self.broken(at, f"a value is expected, not {first!r}" if first else "the text ends too early")
        try:
            return Node(json.loads(found[0], parse_constant=_no_constant), at, found.end())
        except ValueError:
            raise self.broken(at, f"{found[0][:40]!r} is not a value") from None

    def _object(self, at: int, depth: int) -> Node:
        node = Node({}, at)
        at = self.trivia(at + 1)
        while self._text[at : at + 1] != "}":
            name = _STRING.match(self._text, at)
            if name is None:
                raise self.broken(at, 'a name in "…" is expected' if at < len(self._text) else "a } is missing")
            colon = self.trivia(name.end())
            if self._text[colon : colon + 1] != ":":
                raise self.broken(colon, "a : is expected")
            entry = self.value(self.trivia(colon + 1), depth + 1)
            try:
                entry.key, entry.key_start = json.loads(name[0]), at
            except ValueError:
                raise self.broken(at, f"{name[0][:40]!r} is not a name") from None
            node.value[entry.key] = entry.value
            at = self._after(node, entry, "}")
        node.end = at + 1
        return node

    def _array(self, at: int, depth: int) -> Node:
        node = Node([], at)
        at = self.trivia(at + 1)
        while self._text[at : at + 1] != "]":
            entry = self.value(at, depth + 1)
            node.value.append(entry.value)
            at = self._after(node, entry, "]")
        node.end = at + 1
        return node

    def _after(self, node: Node, entry: Node, closing: str) -> int:
        """Take an entry in; where the next one, or the end, stands."""
        node.entries.append(entry)
        at = self.trivia(entry.end)
        node.last_comma = -1
        if self._text[at : at + 1] == ",":
            node.last_comma = at
            return self.trivia(at + 1)
        if self._text[at : at + 1] != closing:
            raise self.broken(
                at, f"a comma or {closing} is expected" if at < len(self._text) else f"a {closing} is missing"
            )
        return at


def _no_constant(name: str) -> None:
    raise ValueError(name)


class Part(msgspec.Struct, frozen=True):
    """One entry. `path`: where; the last name is the member's own, or ``""`` for an element of an array."""

    path: Path
    value: Any


def has_all(text: str, parts: Sequence[Part], ours: Ours) -> bool:
    """Whether each part is there as it should be, and no other of ours. Raises `BrokenText`."""
    root = read_json(text)
    found = sum(1 for _ in _of_ours(root, ours))
    return found == sum(ours(part.path, part.value) for part in parts) and all(_is_there(root, part) for part in parts)


def with_parts(text: str, parts: Sequence[Part]) -> tuple[str, list[Path]]:
    """The text with all parts, and the containers that were made for them. Raises `BrokenText`.

    A part that is there stays as it is; a member of its name with another value is a fault.
    """
    made: list[Path] = []
    for part in parts:
        text, new = _with_part(text, part)
        made += new
    read_json(text)
    return text, made


def without(text: str, ours: Ours, made: Collection[Path]) -> str:
    """The text without our parts, and without the containers in `made` that are empty then. Raises `BrokenText`."""
    while (found := next(_of_ours(read_json(text), ours), None)) is not None:
        _, holder, entry = found
        text = _cut(text, holder, entry)
    for path in sorted(made, key=len, reverse=True):
        root = read_json(text)
        if not path:
            text = _without_root(text, root)
            continue
        around, name = _at(root, path[:-1]), path[-1]
        inner = around.member(name) if around else None
        if around and inner and isinstance(inner.value, dict | list) and _is_hollow(text, inner):
            text = _cut(text, around, inner)
    return text


def containers(text: str, ours: Ours) -> list[Path]:
    """Every container that a part of ours stands in now, for when nobody remembers which were made for them.

    Raises `BrokenText`.
    """
    found = [path for path, _, _ in _of_ours(read_json(text), ours)]
    return sorted({path[:depth] for path in found for depth in range(1, len(path))})


# --- what is there


def _of_ours(node: Node, ours: Ours, path: Path = ()) -> Iterator[tuple[Path, Node, Node]]:
    """Every entry of ours: its path, its container, and itself; not what is inside of one."""
    for entry in node.entries:
        here = (*path, entry.key if isinstance(node.value, dict) else "")
        if ours(here, entry.value):
            yield here, node, entry
        else:
            yield from _of_ours(entry, ours, here)


def _at(root: Node, path: Path) -> Node | None:
    node: Node | None = root
    for name in path:
        node = node.member(name) if node else None
    return node


def _is_there(root: Node, part: Part) -> bool:
    holder = _at(root, part.path[:-1])
    if holder is None:
        return False
    if part.path[-1]:
        entry = holder.member(part.path[-1])
        return entry is not None and _covers(entry.value, part.value)
    return isinstance(holder.value, list) and part.value in holder.value


def _covers(found: Any, wanted: Any) -> bool:
    """The same, or the same and something that a person added."""
    if isinstance(found, dict) and isinstance(wanted, dict):
        return all(found.get(key) == value for key, value in wanted.items())
    return bool(found == wanted)


def _is_hollow(text: str, node: Node) -> bool:
    """Nothing in it, not even a comment."""
    return not text[node.start + 1 : node.end - 1].strip(_BLANKS)


# --- putting in


def _with_part(text: str, part: Part) -> tuple[str, list[Path]]:
    root = read_json(text)
    made: list[Path] = []
    if _is_there(root, part):
        return text, made
    if not isinstance(root.value, dict):
        raise BrokenText("an object, { … }, is expected around everything")
    if root.start == root.end:
        text = "{}" + _newline(text) + text
        root = read_json(text)
        made.append(())
    holder, depth = root, 0
    while depth < len(part.path) - 1 and (inner := holder.member(part.path[depth])) is not None:
        holder, depth = inner, depth + 1
    name, value = part.path[depth], part.value
    for inner_name in reversed(part.path[depth + 1 :]):
        value = {inner_name: value} if inner_name else [value]
    if not isinstance(holder.value, dict if name else list):
        where = ".".join(part.path[:depth])
        raise BrokenText(f"{where} should be {'an object, { … }' if name else 'a list, [ … ]'}")
    if name and holder.member(name) is not None:
        raise BrokenText(f"there is another {'.'.join(part.path)} already")
    made += [part.path[:level] for level in range(depth + 1, len(part.path))]
    return _insert(text, holder, name, value), made


def _insert(text: str, holder: Node, name: str, value: Any) -> str:
    newline = _newline(text)
    if not holder.entries:
        inner = text[holder.start + 1 : holder.end - 1]
        outer = _indent_of(text, holder.begins)
        entry = f"{newline}{outer}{_unit(text)}{_render(name, value, text, outer + _unit(text))}"
        head = inner.rstrip(_BLANKS)
        at = holder.start + 1 + len(head)
        return text[:at] + entry + ("" if head else newline + outer) + text[at:]
    first, last = holder.entries[0], holder.entries[-1]
    has_comma = holder.last_comma >= 0
    end = holder.last_comma + 1 if has_comma else last.end
    if "\n" not in text[holder.start : first.begins]:
        plain = json.dumps(value, ensure_ascii=False)
        entry = f"{json.dumps(name, ensure_ascii=False)}: {plain}" if name else plain
        return text[:end] + (f" {entry}," if has_comma else f", {entry}") + text[end:]
    after = text[end : holder.end - 1]
    at = end + len(after.rstrip(_BLANKS))
    indent = _indent_of(text, last.begins)
    entry = newline + indent + _render(name, value, text, indent)
    comma_before, comma_after = ("", ",") if has_comma else (",", "")
    return text[:end] + comma_before + text[end:at] + entry + comma_after + text[at:]


def _render(name: str, value: Any, text: str, indent: str) -> str:
    lines = json.dumps(value, indent=_unit(text), ensure_ascii=False).replace("\n", _newline(text) + indent)
    return f"{json.dumps(name, ensure_ascii=False)}: {lines}" if name else lines


def _newline(text: str) -> str:
    return "\r\n" if "\r\n" in text else "\n"


def _indent_of(text: str, at: int) -> str:
    """The blanks that the line of `at` begins with."""
    line = text[text.rfind("\n", 0, at) + 1 : at]
    return line[: len(line) - len(line.lstrip(" \t"))]


def _unit(text: str) -> str:
    """One step of indentation, as the first entry of the file shows it."""
    root = read_json(text)
    if not root.entries or "\n" not in text[root.start : root.entries[0].begins]:
        return _INDENT
    return _indent_of(text, root.entries[0].begins).removeprefix(_indent_of(text, root.start)) or _INDENT


# --- taking out


def _cut(text: str, holder: Node, entry: Node) -> str:
    """The reverse of `_insert`."""
    number = next(n for n, candidate in enumerate(holder.entries) if candidate is entry)
    is_last = number == len(holder.entries) - 1
    comma = skip_trivia(text, holder.entries[number - 1].end) if number else holder.start
    begin, end = len(text[: entry.begins].rstrip(_BLANKS)), entry.end
    if not is_last or holder.last_comma >= 0:
        end = skip_trivia(text, entry.end) + 1
    if len(holder.entries) == 1 and begin == holder.start + 1:
        # Nothing else is in it: the line end before the closing bracket was made, too.
        made = _newline(text) + _indent_of(text, entry.begins).removesuffix(_unit(text))
        end += len(made) if text.startswith(made, end) else 0
    between = ""
    if skip_trivia(text[:begin] + "x", comma + 1) > begin and not text[end:].lstrip(" \t").startswith(("\n", "\r\n")):
        between = _newline(text)  # or what follows on our line would end up in the comment above it
    if is_last and number and holder.last_comma < 0:
        return text[:comma] + text[comma + 1 : begin] + between + text[end:]
    return text[:begin] + between + text[end:]


def _without_root(text: str, root: Node) -> str:
    if root.start == root.end or not _is_hollow(text, root):
        return text
    end = root.end
    for newline in ("\r\n", "\n"):
        if text.startswith(newline, end):
            end += len(newline)
            break
    return text[: root.start] + text[end:]
