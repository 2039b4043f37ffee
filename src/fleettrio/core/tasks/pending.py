"""A task's pending work, in the form in which `InboxRow.pending` stores it."""

import itertools
from collections import Counter

import msgspec

from fleettrio._util.answers import shorten
from fleettrio.core.model.outage import Outage
from fleettrio.core.model.work_kinds import COMMAND
from fleettrio.ids import Gid, MsgId

MAX_STORED_REQUESTS = 256
"""The row is rewritten for each request, so a restarted daemon waits only for the newest ones."""
MAX_SUMMARY = 120


class Request(msgspec.Struct, omit_defaults=True):
    """A message that the agent sent for the task, and whose result it has not received."""

    to: str
    """The address, for display."""
    counts: bool = True
    """Whether it keeps the task open (`core.tasks.requests`)."""
    result: MsgId | None = None
    """The reply, or the notice that none will come, once that is in the agent's inbox."""
    gid: Gid | None = None
    """The gid in the key of its outbox row."""
    held: str = ""
    """The reason for which it, or its result, stays queued until an operator acts."""


class Pending(msgspec.Struct, omit_defaults=True):
    """A task's pending work, and the messages that continue it."""

    work: dict[str, str] = msgspec.field(default_factory=dict)
    """The kind of each subagent and background command, by the harness's id for it."""
    finished: list[str] = msgspec.field(default_factory=list)
    """The work that has ended between the task's turns, and for which the client may yet start one."""
    requests: dict[str, Request] = msgspec.field(default_factory=dict)
    doubtful: list[str] = msgspec.field(default_factory=list)
    """The work and requests that may not be its own. They keep it open, but their results give it no turn."""
    outage: str = ""
    """The reason of the outage that stopped its last turn (`core.tasks.availability`)."""
    prompts: int = 0
    """How many notices have asked the model to continue since that outage."""
    is_set_aside: bool = False
    """The client was given other work after that outage, and would continue that by itself instead."""
    withdrawal: Outage | None = None
    """The outage with which an interrupt ends it, because its sender has withdrawn it (`core.outbound.attempts`)."""
    is_between_turns: bool = False
    went_idle: bool = False
    """In this turn, an agent without hooks was seen working and then idle. Its stored status no longer shows that."""
    notice: MsgId | None = None
    """This gateway's message that is to start the task's next turn."""
    carrier: MsgId | None = None
    """The notice or result that was last written to the agent for the task."""
    reminders: int = 0
    """Since any of the work ended."""
    is_explained: bool = False
    """The model has been told that a background command keeps the task open."""
    missed: list[str] = msgspec.field(default_factory=list)
    """The requests whose results may not have reached the model, until a notice that says so has."""
    missed_in_notice: int = 0
    withheld: str = ""
    """Why its running turn cannot answer it, as a key of `END_DETAILS`. A restarted daemon does not know that turn."""

    @property
    def awaited(self) -> list[Request]:
        """The requests that keep the task open."""
        return [request for request in self.requests.values() if request.counts]

    @property
    def has_work(self) -> bool:
        """Whether anything keeps the task open."""
        return bool(self.work or self.outage or self.awaited)

    @property
    def has_only_commands(self) -> bool:
        return set(self.work.values()) == {COMMAND} and not (self.outage or self.awaited)

    def waits_for(self, name: str) -> bool:
        """Return whether the request `name` keeps the task open."""
        return name in self.requests and self.requests[name].counts

    def is_continued_by(self, name: str) -> bool:
        return self.waits_for(name) and name not in self.doubtful

    def resume(self) -> None:
        """Forget what only concerns the time between two turns."""
        self.outage = ""
        self.prompts = 0
        self.is_set_aside = False
        self.doubtful = [name for name in self.doubtful if name in (*self.work, *self.finished, *self.requests)]

    def summary(self) -> str:
        """Describe the work, as in `2 subagents and the reply of w@box`. It quotes nothing that the agent wrote."""
        if self.outage:
            return f"its model to be available again ({self.outage})"
        kinds = Counter("background command" if kind == COMMAND else kind for kind in self.work.values())
        parts = [f"a {kind}" if count == 1 else f"{count} {kind}s" for kind, count in kinds.items()]
        if awaited := self.awaited:
            awaited.sort(key=lambda request: not request.held)  # the end may be cut
            names = ", ".join(dict.fromkeys(f"{one.to} (held: {one.held})" if one.held else one.to for one in awaited))
            parts.append(f"the reply of {names}" if len(awaited) == 1 else f"{len(awaited)} replies of {names}")
        return shorten(" and ".join(parts), MAX_SUMMARY)

    def encode(self) -> str:
        """Return the stored form, which is empty for a task in its first turn that has started nothing."""
        if self == _NOTHING:
            return ""
        newest = itertools.islice(self.requests.items(), max(0, len(self.requests) - MAX_STORED_REQUESTS), None)
        return msgspec.json.encode(msgspec.structs.replace(self, requests=dict(newest))).decode()

    @staticmethod
    def decode(stored: str) -> Pending:
        """Read the stored form. If it is damaged, the agent is asked for its answer again."""
        try:
            return msgspec.json.decode(stored, type=Pending) if stored else Pending()
        except msgspec.DecodeError:
            return Pending(is_between_turns=True)


_NOTHING = Pending()
