"""Realistic sample message bodies in several languages and formats."""

import dataclasses
from importlib import resources


@dataclasses.dataclass(frozen=True, slots=True)
class Example:
    """A sample message body."""

    name: str
    """The file name in `examples/messages`."""
    body: bytes


def examples() -> tuple[Example, ...]:
    """Return all samples, sorted by name. They are package data, so an installed demo has them too."""
    folder = resources.files("fleettrio.demo") / "messages"
    files = (file for file in folder.iterdir() if file.is_file() and not file.name.startswith("."))
    return tuple(Example(file.name, file.read_bytes()) for file in sorted(files, key=lambda file: file.name))
