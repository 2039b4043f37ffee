"""Add, find and remove fleettrio's entries in a user's JSON file while preserving every other byte.

The parser records each value's position in the text. Beyond strict JSON, it accepts `//` and `/* */` comments and
trailing commas. Any other error is reported with its line number and not repaired, since the harness cannot read such a
file either.

A new entry is appended in the style of its siblings: indentation, line endings and trailing comma. `remove_entries` is
the exact inverse of `add_entries`, even if other entries were added in between. A container created for fleettrio's
entries is removed with the last of them; one that already existed stays, even if empty.
"""

import dataclasses
import json
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any

import msgspec

from fleettrio._util.usertext import character_name

MAX_DEPTH = 100
"""The maximum nesting depth: far more than any settings file needs, and within Python's recursion limit."""
_TRIVIA = re.compile(r"(?:[ \t\r\n]+|//[^\r\n]*|/\*.*?\*/)*", re.DOTALL)
_STRING = re.compile(r'"(?:[^"\\\x00-\x1f]|\\.)*"')
_PLAIN = re.compile(r"-?[0-9][0-9eE.+-]*|[A-Za-z]+")

Path = tuple[str, ...]
"""The keys from the root to a value. An array element has the key ``""``."""
IsOurs = Callable[[Path, Any], bool]
"""A predicate for whether the value at a path belongs to any version of fleettrio."""

_WHITESPACE = " \t\r\n"
_INDENT = "  "


class EditError(Exception):
    """A settings file cannot be parsed or edited. For a syntax error, the message includes the line."""


def _odd_character(found: str) -> str:
    """Name the character at a syntax error if it may be invisible or a look-alike, such as a curly quote."""
    return f", at {character_name(found)}" if found.strip("\t\r\n") and not " " <= found <= "~" else ""


@dataclasses.dataclass(slots=True)
class Node:
    """A parsed value and its position, `text[start:end]`."""

    value: Any
    start: int
    end: int = 0
    key: str = ""
    key_start: int = 0
    """For an object member, the offset of its key."""
    entries: list[Node] = dataclasses.field(default_factory=list)
    """An object's members or an array's elements, in source order."""
    last_comma: int = -1
    """The offset of the trailing comma, or -1 if there is none."""

    @property
    def begins(self) -> int:
        return self.key_start or self.start

    def member(self, key: str) -> Node | None:
        """Return the member named `key`. Among duplicates, the last one wins."""
        found = [entry for entry in self.entries if entry.key == key] if isinstance(self.value, dict) else []
        return found[-1] if found else None


def read_json(text: str) -> Node:
    """Parse `text`, or raise `EditError`. Blank text yields an empty object positioned at its end."""
    parser = _Parser(text)
    at = parser.trivia(0)
    if at == len(text):
        return Node({}, at, at)
    root = parser.value(at, 0)
    end = parser.trivia(root.end)
    if end != len(text):
        raise parser.error(end, "unexpected text after the top-level value")
    return root


def skip_trivia(text: str, at: int) -> int:
    """Return the offset of the first character from `at` that is neither whitespace nor in a comment."""
    found = _TRIVIA.match(text, at)
    assert found is not None, "the pattern matches the empty string"
    return found.end()


class _Parser:
    def __init__(self, text: str) -> None:
        self._text = text

    def error(self, at: int, message: str) -> EditError:
        return EditError(
            f"line {self._text.count(chr(10), 0, at) + 1}: {message}{_odd_character(self._text[at : at + 1])}"
        )

    def trivia(self, at: int) -> int:
        end = skip_trivia(self._text, at)
        if self._text.startswith("/*", end):
            raise self.error(end, "unterminated comment")
        return end

    def value(self, at: int, depth: int) -> Node:
        if depth > MAX_DEPTH:
            raise self.error(at, f"nested more than {MAX_DEPTH} levels deep")
        first = self._text[at : at + 1]
        if first == "{":
            return self._object(at, depth)
        if first == "[":
            return self._array(at, depth)
        found = _STRING.match(self._text, at) if first == '"' else _PLAIN.match(self._text, at)
        if found is None:
            raise self.error(at, f"expected a value, found {first!r}" if first else "unexpected end of file")
        try:
            return Node(json.loads(found[0], parse_constant=_reject_constant), at, found.end())
        except ValueError:
            raise self.error(at, f"{found[0][:40]!r} is not a valid value") from None

    def _object(self, at: int, depth: int) -> Node:
        node = Node({}, at)
        at = self.trivia(at + 1)
        while self._text[at : at + 1] != "}":
            name = _STRING.match(self._text, at)
            if name is None:
                raise self.error(at, "expected a quoted key" if at < len(self._text) else "missing }")
            colon = self.trivia(name.end())
            if self._text[colon : colon + 1] != ":":
                raise self.error(colon, "expected a colon")
            entry = self.value(self.trivia(colon + 1), depth + 1)
            try:
                entry.key, entry.key_start = json.loads(name[0]), at
            except ValueError:
                raise self.error(at, f"{name[0][:40]!r} is not a valid key") from None
            node.value[entry.key] = entry.value
            at = self._finish_entry(node, entry, "}")
        node.end = at + 1
        return node

    def _array(self, at: int, depth: int) -> Node:
        node = Node([], at)
        at = self.trivia(at + 1)
        while self._text[at : at + 1] != "]":
            entry = self.value(at, depth + 1)
            node.value.append(entry.value)
            at = self._finish_entry(node, entry, "]")
        node.end = at + 1
        return node

    def _finish_entry(self, node: Node, entry: Node, closing: str) -> int:
        """Append `entry` to `node`, and return the offset of the next entry or the closing bracket."""
        node.entries.append(entry)
        at = self.trivia(entry.end)
        node.last_comma = -1
        if self._text[at : at + 1] == ",":
            node.last_comma = at
            return self.trivia(at + 1)
        if self._text[at : at + 1] != closing:
            raise self.error(at, f"expected a comma or {closing}" if at < len(self._text) else f"missing {closing}")
        return at


def _reject_constant(name: str) -> None:
    raise ValueError(name)


class Entry(msgspec.Struct, frozen=True):
    """An entry to install. The last item of `path` is its key, or ``""`` for an array element."""

    path: Path
    value: Any


def has_all(text: str, parts: Sequence[Entry], ours: IsOurs) -> bool:
    """Return whether `text` has all of `parts` and no other fleettrio entries. May raise `EditError`."""
    root = read_json(text)
    found = sum(1 for _ in _our_entries(root, ours))
    return found == sum(ours(part.path, part.value) for part in parts) and all(
        _is_present(root, part) for part in parts
    )


def add_entries(text: str, parts: Sequence[Entry]) -> tuple[str, list[Path]]:
    """Return the text with all of `parts` added, and the paths of the containers created for them.

    An entry that is already present is left alone. Raise `EditError` if the text is invalid or a key already has a
    different value.
    """
    created: list[Path] = []
    for part in parts:
        text, new = _add_entry(text, part)
        created += new
    read_json(text)
    return text, created


def remove_entries(text: str, ours: IsOurs, created: Collection[Path]) -> str:
    """Remove fleettrio's entries, and the containers in `created` that are then empty. May raise `EditError`."""
    while (found := next(_our_entries(read_json(text), ours), None)) is not None:
        _, container, entry = found
        text = _cut(text, container, entry)
    for path in sorted(created, key=len, reverse=True):
        root = read_json(text)
        if not path:
            text = _without_root(text, root)
            continue
        parent, name = _node_at(root, path[:-1]), path[-1]
        inner = parent.member(name) if parent else None
        if parent and inner and isinstance(inner.value, dict | list) and _is_empty(text, inner):
            text = _cut(text, parent, inner)
    return text


def containers(text: str, ours: IsOurs) -> list[Path]:
    """Return the paths of all containers that hold fleettrio's entries. May raise `EditError`.

    This is the fallback when there is no record of which containers setup created.
    """
    found = [path for path, _, _ in _our_entries(read_json(text), ours)]
    return sorted({path[:depth] for path in found for depth in range(1, len(path))})


# --- searching


def _our_entries(node: Node, ours: IsOurs, path: Path = ()) -> Iterator[tuple[Path, Node, Node]]:
    """Yield the path, container and node of each fleettrio entry, without descending into those entries."""
    for entry in node.entries:
        here = (*path, entry.key if isinstance(node.value, dict) else "")
        if ours(here, entry.value):
            yield here, node, entry
        else:
            yield from _our_entries(entry, ours, here)


def _node_at(root: Node, path: Path) -> Node | None:
    node: Node | None = root
    for name in path:
        node = node.member(name) if node else None
    return node


def _is_present(root: Node, part: Entry) -> bool:
    container = _node_at(root, part.path[:-1])
    if container is None:
        return False
    if part.path[-1]:
        entry = container.member(part.path[-1])
        return entry is not None and _covers(entry.value, part.value)
    return isinstance(container.value, list) and part.value in container.value


def _covers(found: Any, wanted: Any) -> bool:
    """Return whether `found` equals `wanted`, ignoring any keys that the user added."""
    if isinstance(found, dict) and isinstance(wanted, dict):
        return all(found.get(key) == value for key, value in wanted.items())
    return bool(found == wanted)


def _is_empty(text: str, node: Node) -> bool:
    """Return whether the container holds only whitespace. A comment counts as content."""
    return not text[node.start + 1 : node.end - 1].strip(_WHITESPACE)


# --- adding


def _add_entry(text: str, part: Entry) -> tuple[str, list[Path]]:
    root = read_json(text)
    created: list[Path] = []
    if _is_present(root, part):
        return text, created
    if not isinstance(root.value, dict):
        raise EditError("the top-level value must be an object, { … }")
    if root.start == root.end:
        text = "{}" + _newline(text) + text
        root = read_json(text)
        created.append(())
    container, depth = root, 0
    while depth < len(part.path) - 1 and (inner := container.member(part.path[depth])) is not None:
        container, depth = inner, depth + 1
    name, value = part.path[depth], part.value
    for inner_name in reversed(part.path[depth + 1 :]):
        value = {inner_name: value} if inner_name else [value]
    if not isinstance(container.value, dict if name else list):
        where = ".".join(part.path[:depth])
        raise EditError(f"{where} should be {'an object, { … }' if name else 'a list, [ … ]'}")
    if name and container.member(name) is not None:
        raise EditError(f"{'.'.join(part.path)} already exists with a different value")
    created += [part.path[:level] for level in range(depth + 1, len(part.path))]
    return _insert(text, container, name, value), created


def _insert(text: str, container: Node, name: str, value: Any) -> str:
    newline = _newline(text)
    if not container.entries:
        inner = text[container.start + 1 : container.end - 1]
        outer = _indent_of(text, container.begins)
        entry = f"{newline}{outer}{_indent_unit(text)}{_render(name, value, text, outer + _indent_unit(text))}"
        head = inner.rstrip(_WHITESPACE)
        at = container.start + 1 + len(head)
        return text[:at] + entry + ("" if head else newline + outer) + text[at:]
    first, last = container.entries[0], container.entries[-1]
    has_comma = container.last_comma >= 0
    end = container.last_comma + 1 if has_comma else last.end
    if "\n" not in text[container.start : first.begins]:
        plain = json.dumps(value, ensure_ascii=False)
        entry = f"{json.dumps(name, ensure_ascii=False)}: {plain}" if name else plain
        return text[:end] + (f" {entry}," if has_comma else f", {entry}") + text[end:]
    after = text[end : container.end - 1]
    at = end + len(after.rstrip(_WHITESPACE))
    indent = _indent_of(text, last.begins)
    entry = newline + indent + _render(name, value, text, indent)
    comma_before, comma_after = ("", ",") if has_comma else (",", "")
    return text[:end] + comma_before + text[end:at] + entry + comma_after + text[at:]


def _render(name: str, value: Any, text: str, indent: str) -> str:
    lines = json.dumps(value, indent=_indent_unit(text), ensure_ascii=False).replace("\n", _newline(text) + indent)
    return f"{json.dumps(name, ensure_ascii=False)}: {lines}" if name else lines


def _newline(text: str) -> str:
    return "\r\n" if "\r\n" in text else "\n"


def _indent_of(text: str, at: int) -> str:
    """Return the leading whitespace of the line that contains offset `at`."""
    line = text[text.rfind("\n", 0, at) + 1 : at]
    return line[: len(line) - len(line.lstrip(" \t"))]


def _indent_unit(text: str) -> str:
    """Infer one level of indentation from the file's first entry."""
    root = read_json(text)
    if not root.entries or "\n" not in text[root.start : root.entries[0].begins]:
        return _INDENT
    return _indent_of(text, root.entries[0].begins).removeprefix(_indent_of(text, root.start)) or _INDENT


# --- removing


def _cut(text: str, container: Node, entry: Node) -> str:
    """Remove `entry`, exactly reversing `_insert`."""
    number = next(n for n, candidate in enumerate(container.entries) if candidate is entry)
    is_last = number == len(container.entries) - 1
    comma = skip_trivia(text, container.entries[number - 1].end) if number else container.start
    begin, end = len(text[: entry.begins].rstrip(_WHITESPACE)), entry.end
    if not is_last or container.last_comma >= 0:
        end = skip_trivia(text, entry.end) + 1
    if len(container.entries) == 1 and begin == container.start + 1:
        # This was the only entry, so `_insert` also added the line break before the closing bracket.
        created = _newline(text) + _indent_of(text, entry.begins).removesuffix(_indent_unit(text))
        end += len(created) if text.startswith(created, end) else 0
    between = ""
    if skip_trivia(text[:begin] + "x", comma + 1) > begin and not text[end:].lstrip(" \t").startswith(("\n", "\r\n")):
        between = _newline(text)  # otherwise the rest of this line would join the comment above it
    if is_last and number and container.last_comma < 0:
        return text[:comma] + text[comma + 1 : begin] + between + text[end:]
    return text[:begin] + between + text[end:]


def _without_root(text: str, root: Node) -> str:
    if root.start == root.end or not _is_empty(text, root):
        return text
    end = root.end
    for newline in ("\r\n", "\n"):
        if text.startswith(newline, end):
            end += len(newline)
            break
    return text[: root.start] + text[end:]
