"""opencode's `question` tool, whose form the plugin fills in."""

import msgspec

from fleettrio.integrations.harnesses.dialect import Fields
from fleettrio.integrations.harnesses.questions import Choices, Question


class _Choices(Choices, frozen=True):
    def answer(self, text: str, label: str) -> bytes:
        return msgspec.json.encode({"answers": [[answer] for answer in self.answers(text, label)]})


def question_of(fields: Fields) -> Question | None:
    """Return the question that an event reports, if the plugin can pass on an answer."""
    if fields.text("event") != "question.asked":
        return None
    choices = _Choices(fields.mapping("details") or {})
    return choices if choices.questions else None
