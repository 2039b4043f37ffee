"""Pass on the records in which `claude-agent-acp` reports background work, and the turns that follow it.

That program keeps a prompt open for a subagent, but not for a background command. When one ends, it runs a turn for
which there is no prompt, and whose end ACP does not report.
"""

from fleettrio._util.answers import MAX_BODY_BYTES, fit_answer
from fleettrio.acp.connection import Json
from fleettrio.acp.lines import emit
from fleettrio.integrations.harnesses.final_message import FinalMessage
from fleettrio.integrations.harnesses.stream_work import ends_nothing

_FIELDS = (
    *("type", "subtype", "task_id", "task_type", "parent_task_id", "ambient", "tasks", "status"),
    *("is_error", "api_error_status"),
)


class SdkRecords:
    """Writes `sdk` lines. What follows a prompt's last result comes after that prompt's own `result` line."""

    def __init__(self) -> None:
        self._final = FinalMessage()
        self._held: list[Json] | None = None
        self.is_in_next_turn = False
        """Whether a turn without a prompt has begun since the latest result within a prompt."""

    @property
    def has_result(self) -> bool:
        """Whether a record has shown the end of the prompt's text."""
        return self._held is not None

    def observe(self, record: Json, *, in_turn: bool) -> None:
        """Apply a record. `in_turn` says that the prompt has no response yet."""
        if ends_nothing(record):
            return
        self._final.observe(record)
        kind = record.get("type")
        line = {name: record[name] for name in _FIELDS if name in record}
        if kind == "result" and in_turn:
            self.release()
            self._held = []
            self.is_in_next_turn = False
            return
        if record.get("subtype") == "init":
            self.is_in_next_turn = self._held is not None or not in_turn
        if kind == "result":
            text = str(record.get("result") or "")
            whole = (self._final.whole(text) or text).encode("utf-8", "replace")
            line["result"] = fit_answer(whole, MAX_BODY_BYTES).decode()
        elif kind == "user" and "tool_use_result" in record and not record.get("parent_tool_use_id"):
            line["tool_use_result"] = None
        elif kind != "system":
            return
        if self._held is None:
            emit("sdk", record=line)
        else:
            self._held.append(line)

    def release(self) -> None:
        """Write the records that were held back. Call this after a prompt's `result` line."""
        held, self._held = self._held or [], None
        for line in held:
            emit("sdk", record=line)
