"""Claude Code's `AskUserQuestion` and `ExitPlanMode`. It ignores an `allow` for either that has no `updatedInput`."""

import json

import msgspec

from fleettrio.integrations.harnesses.dialect import Fields, HookEvent
from fleettrio.integrations.harnesses.dialogs import describe
from fleettrio.integrations.harnesses.questions import Choices, Question


class _Choices(Choices, frozen=True):
    def answer(self, text: str, label: str) -> bytes:
        answers = dict(
            zip((str(one.get("question")) for one in self.questions), self.answers(text, label), strict=True)
        )
        return _output(behavior="allow", updatedInput={**self.arguments, "answers": answers})


class _Plan(Question, frozen=True):
    def text(self) -> str:
        return describe("This plan needs approval:", self.arguments)

    def answer(self, text: str, label: str) -> bytes:
        message = f"The plan is not approved: only an operator can approve it. Feedback on it: {label}{text}"
        return _output(behavior="deny", message=message)

    def approval(self) -> bytes:
        return _output(behavior="allow", updatedInput=self.arguments)


def with_question(event: HookEvent, fields: Fields) -> HookEvent:
    """Add its question to a permission request for one of the two tools."""
    tool, arguments = fields.text("tool_name"), fields.mapping("tool_input")
    if not event.dialog or arguments is None:
        return event
    if tool == "ExitPlanMode":
        return msgspec.structs.replace(event, question=_Plan(arguments), is_decidable=True)
    if tool == "AskUserQuestion" and (choices := _Choices(arguments)).questions:
        return msgspec.structs.replace(event, question=choices)
    return event


def _output(**decision: object) -> bytes:
    return json.dumps({"hookSpecificOutput": {"hookEventName": "PermissionRequest", "decision": decision}}).encode()
