"""The kinds of edit that setup makes: entries in a JSON file, a table in a TOML file, or a whole file.

An edit can check whether it is installed (`is_complete`), add itself to a file's contents (`apply`) and remove itself
(`revert`), even from a file that has been modified since. None in place of contents means that the file does not exist.
All three methods raise `ConfigError` if the file cannot be parsed.
"""

import codecs
import contextlib
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Protocol

import msgspec

from fleettrio._util.dotfiles import SHEBANG, Dotfile, as_bytes, as_text
from fleettrio.errors import ConfigError
from fleettrio.integrations.edits.json_edit import EditError, Entry, add_entries, containers, has_all, remove_entries
from fleettrio.integrations.edits.toml_edit import has_table, table_of, with_table, without_table

_HOOK = re.compile(r"\bfleettrio(-hook|\.clients\.hook)\b")
"""Matches every fleettrio hook command."""
Created = list[list[str]]
"""The containers, shared values and line endings that `apply` added, so that `revert` can remove them too."""
_ADDED_NEWLINE = ["\n"]


class Edit(Protocol):
    """A reversible edit of one file."""

    @property
    def path(self) -> Path: ...

    def at(self, path: Path) -> Edit:
        """Return the same edit for another file."""
        ...

    def is_complete(self, file: Dotfile) -> bool: ...

    def apply(self, file: Dotfile) -> tuple[bytes, Created]: ...

    def revert(self, file: Dotfile, made: Created | None) -> bytes | None:
        """Return the contents without this edit. `made` is None if there is no record of what `apply` added."""
        ...


class JsonEdit(msgspec.Struct, frozen=True):
    """Adds entries to a JSON file."""

    path: Path
    parts: tuple[Entry, ...]

    def at(self, path: Path) -> JsonEdit:
        return msgspec.structs.replace(self, path=path)

    def is_complete(self, file: Dotfile) -> bool:
        with _translate_errors(file):
            return file.data is not None and has_all(as_text(file), self.parts, self._is_ours)

    def apply(self, file: Dotfile) -> tuple[bytes, Created]:
        with _translate_errors(file):
            after, made = add_entries(as_text(file), self.parts)
        added = [list(part.path) for part in self.parts if self._is_shared(part) and not self._has(file, part)]
        return as_bytes(after, file.data), [list(path) for path in made] + added

    def revert(self, file: Dotfile, made: Created | None) -> bytes | None:
        if file.data is None:
            return None
        known = None if made is None else [tuple(path) for path in made]
        shared = {
            part.path: part.value
            for part in self.parts
            if self._is_shared(part) and (known is None or part.path in known)
        }

        def ours(path: tuple[str, ...], value: Any) -> bool:
            return self._is_ours(path, value) or (path in shared and shared[path] == value)

        with _translate_errors(file):
            text = as_text(file)
            remaining = remove_entries(text, ours, containers(text, ours) if known is None else known)
        return as_bytes(remaining, file.data)

    def _has(self, file: Dotfile, part: Entry) -> bool:
        with _translate_errors(file):
            return has_all(as_text(file), (part,), lambda _path, _value: False)

    def _is_shared(self, part: Entry) -> bool:
        """Return whether the user could have written this value too. It is then removed only if setup added it."""
        return not self._is_ours(part.path, part.value)

    def _is_ours(self, path: tuple[str, ...], value: Any) -> bool:
        if len(path) > 2 and path[0] == "hooks" and not path[2]:
            return _is_our_hook(value)
        # Within its section, the server can be at another depth: opencode reads both `mcp` and `mcp.servers`.
        is_in_section = any((part.path[0], part.path[-1]) == (path[0], path[-1]) for part in self.parts)
        return is_in_section and is_our_server(value)


class TomlEdit(msgspec.Struct, frozen=True):
    """Adds a table to a TOML file."""

    path: Path
    table: tuple[str, str]
    values: Mapping[str, Any]

    def at(self, path: Path) -> TomlEdit:
        return msgspec.structs.replace(self, path=path)

    def is_complete(self, file: Dotfile) -> bool:
        with _translate_errors(file):
            return file.data is not None and has_table(as_text(file), self.table, self.values)

    def apply(self, file: Dotfile) -> tuple[bytes, Created]:
        with _translate_errors(file):
            after, was_open = with_table(as_text(file), self.table, self.values)
        return as_bytes(after, file.data), [_ADDED_NEWLINE] if was_open else []

    def revert(self, file: Dotfile, made: Created | None) -> bytes | None:
        with _translate_errors(file):
            text = as_text(file)
            if not is_our_server(table_of(text, self.table)):
                return file.data
            remaining = without_table(text, self.table, lacked_newline=made is not None and _ADDED_NEWLINE in made)
        return as_bytes(remaining, file.data)


class FileEdit(msgspec.Struct, frozen=True):
    """Creates a file that fleettrio owns. `mark` is a byte string that identifies every version of that file."""

    path: Path
    content: bytes
    mark: bytes

    def at(self, path: Path) -> FileEdit:
        return msgspec.structs.replace(self, path=path)

    def is_complete(self, file: Dotfile) -> bool:
        if self.content.startswith(SHEBANG):
            return file.data == self.content and os.access(file.target, os.X_OK)
        # Git or an editor may have converted a shared file.
        return (file.data or b"").removeprefix(codecs.BOM_UTF8).replace(b"\r\n", b"\n") == self.content

    def apply(self, file: Dotfile) -> tuple[bytes, Created]:
        if file.data is not None:
            raise ConfigError(
                [f"{file.path} already exists and does not belong to fleettrio; nothing was written"],
                hint="move it away, then run this again",
            )
        return self.content, []

    def revert(self, file: Dotfile, made: Created | None) -> bytes | None:
        return None if file.data is None or self.mark in file.data else file.data


def is_our_server(value: Any) -> bool:
    """Return whether an MCP server entry runs `fleettrio mcp`, from any installation path."""
    if not isinstance(value, dict):
        return False
    command, arguments = value.get("command"), value.get("args", [])
    argv = [*command] if isinstance(command, list) else [command, *(arguments if isinstance(arguments, list) else [])]
    texts = [word for word in argv if isinstance(word, str)]
    return "mcp" in texts[1:] and any(Path(text).name == "fleettrio" or text == "fleettrio" for text in texts)


def _is_our_hook(value: Any) -> bool:
    """Return whether `value` is a fleettrio hook handler, or a group that holds only such handlers."""
    if not isinstance(value, dict):
        return False
    if "hooks" in value:
        handlers = value["hooks"]
        return isinstance(handlers, list) and bool(handlers) and all(_is_our_hook(handler) for handler in handlers)
    return isinstance(value.get("command"), str) and _HOOK.search(value["command"]) is not None


@contextlib.contextmanager
def _translate_errors(file: Dotfile) -> Iterator[None]:
    try:
        yield
    except EditError as problem:
        raise ConfigError(
            [f"{file.path}: {problem}; nothing was written"], hint="fix that file, then run this again"
        ) from None
