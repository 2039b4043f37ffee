"""A client's own question or plan approval, in a form that its hook can answer."""

import abc
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from fleettrio.integrations.harnesses.dialogs import describe

_SEE_FIRST = "See the answer to the first question."


class Question(msgspec.Struct, frozen=True):
    """The input of a tool that waits for the user. Each harness has its own subclasses."""

    arguments: Mapping[str, Any]

    @abc.abstractmethod
    def text(self) -> str:
        """Describe it to the sender of the agent's task."""

    @abc.abstractmethod
    def answer(self, text: str, label: str) -> bytes:
        """Encode the hook output that gives the model an answer, after the `label` of its author.

        This output must never grant a permission.
        """

    def approval(self) -> bytes:
        """Encode the hook output for an operator's `approve`, or return nothing if the usual output serves."""
        return b""


class Choices(Question, frozen=True):
    """One or more questions, each with options. Any other text is a valid answer too."""

    @property
    def questions(self) -> list[Mapping[str, Any]]:
        return list(_objects(self.arguments.get("questions")))

    def text(self) -> str:
        parts = ["\n".join(_lines(question)) for question in self.questions]
        ending = ["Answer each question on a line of its own."] if len(parts) > 1 else []
        return "\n\n".join((*parts, *ending))

    def answers(self, text: str, label: str) -> list[str]:
        """Return an answer for each question: a line of `text` if the numbers match, or else all of it."""
        lines, count = [line for line in text.split("\n") if line.strip()], len(self.questions)
        return [label + answer for answer in (lines if len(lines) == count else [text, *[_SEE_FIRST] * (count - 1)])]


def _lines(question: Mapping[str, Any]) -> Iterator[str]:
    is_multiple = question.get("multiSelect") or question.get("multiple")
    yield describe(f"{question.get('question')}{' (choose any number)' if is_multiple else ''}", {})
    for option in _objects(question.get("options")):
        parts = (option.get(name) for name in ("label", "description", "preview"))
        yield describe("- " + ": ".join(dict.fromkeys(str(part) for part in parts if part)), {})


def _objects(value: object) -> Iterator[Mapping[str, Any]]:
    return (item for item in (value if isinstance(value, list) else ()) if isinstance(item, dict))
