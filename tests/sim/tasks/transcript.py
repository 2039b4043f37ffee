"""The transcript of a client with hooks, in Claude Code's format. The daemon reads it with its own code."""

import json
from datetime import UTC, datetime

from fleettrio.core.model.work_kinds import COMMAND

EPOCH_S = 1_800_000_000
BEGINNING = "its beginning\n"
"""The piece of each answer that precedes the token limit, and that the hook omits."""
RESUMPTION = "You can continue now. Continue the task you were working on when the limit was reached."
LAGS_S = (0.5, 6.0, 12.0)


def notification(work):
    return f"<task-notification><task-id>{work.id}</task-id><status>completed</status>"


class Transcript:
    def __init__(self, world):
        self._world = world
        self._lines = []
        self._turn = None
        self.written_at = 0.0
        """When the file will have all records so far."""

    @property
    def clock(self):
        """The time of the latest record. Each has its own, since virtual time may stand still."""
        return EPOCH_S + len(self._lines)

    def read(self):
        return b"".join(line for at, line in self._lines if at <= self._world.now)

    def prompt(self, turn, text):
        if turn is self._turn:
            self._add("attachment", attachment={"type": "queued_command", "prompt": text})
        else:
            self._add("user", message={"content": text})
        self._turn = turn

    def tool(self, turn, started, finished):
        for work in started:
            is_command = work.kind == COMMAND
            result = {"backgroundTaskId": work.id} if is_command else {"status": "async_launched", "agentId": work.id}
            self._add("user", message={"content": [{"type": "tool_result"}]}, toolUseResult=result)
        for work in finished:
            self.prompt(turn, notification(work))

    def answer(self, text):
        self._add("assistant", message={"content": BEGINNING, "stop_reason": "max_tokens"})
        self._add("assistant", message={"content": text})

    def _add(self, kind, **fields):
        world = self._world
        lag_s = world.rng.choice(LAGS_S) if self._lines and world.faults.fires("late-transcript") else 0.0
        self.written_at = max(self.written_at, world.now + lag_s)
        timestamp = datetime.fromtimestamp(self.clock + 1, UTC).isoformat()
        line = json.dumps({"type": kind, "timestamp": timestamp, **fields}) + "\n"
        self._lines.append((self.written_at, line.encode()))
