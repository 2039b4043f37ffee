"""Records of a simulated model's turns and work. The checker judges by these records, and never by the core's."""

import dataclasses
import math

HOOKS, REWAKE, STREAM, SCREEN = "hooked", "rewake", "stream", "terminal"
"""How a client reports: by hooks, by hooks that also fetch messages, by a stream of events, or not at all."""
DONE, ERROR, INTERRUPT, KILLED = "done", "error", "interrupt", "killed"
TRANSIENT = ("usage-limit", "overloaded")
"""The outages that a task must outlive."""
DOUBT_S = 15.0
"""For how long a lost report can leave the daemon in doubt about which turn is running."""


@dataclasses.dataclass(eq=False)
class Task:
    """A message that wants a reply, and that the model has read. Each attempt at a pool task is one."""

    arrival: object
    name: str
    at: float
    turns: list = dataclasses.field(default_factory=list)
    work: list = dataclasses.field(default_factory=list)
    requests: list = dataclasses.field(default_factory=list)
    reads: int = 0
    reminders: int = 0
    is_over: bool = False
    """Whether the model will start nothing more for it."""
    is_replied: bool = False
    tried_to_reply: bool = False
    """Whether the daemon has accepted an explicit reply."""
    failed_at: float = math.inf
    """When the model reported that it cannot do it."""

    @property
    def row(self):
        return self.arrival.row


@dataclasses.dataclass(eq=False)
class Turn:
    name: str
    began_at: float
    steps: int
    """How many more tools it uses."""
    tasks: list = dataclasses.field(default_factory=list)
    """The tasks that it works for."""
    concerns: list = dataclasses.field(default_factory=list)
    """The further tasks of whose requests it has had news."""
    finished: list = dataclasses.field(default_factory=list)
    """The work of whose end it was told."""
    arrivals: list = dataclasses.field(default_factory=list)
    ended_at: float = math.inf
    how: str = ""
    is_typed: bool = False
    is_recorded_late: bool = False
    """Whether its end reached the transcript later than the daemon waits."""
    outage: object = None
    """The provider's error that ended it."""

    @property
    def is_stalled(self):
        """Whether an outage has ended it that passes by itself."""
        return bool(self.outage and self.outage.reason in TRANSIENT and not self.is_typed)

    @property
    def related(self):
        """The tasks that it works for or has had news of."""
        return [*self.tasks, *self.concerns, *(task for work in self.finished for task in work.possible_tasks)]

    @property
    def has_new_task(self):
        return any(arrival.row.wants_reply for arrival in self.arrivals)


@dataclasses.dataclass(eq=False)
class Work:
    """A subagent or a background command."""

    id: str
    kind: str
    turn: Turn
    tasks: list
    ended_at: float = math.inf
    """When the client reported its end."""
    known_to: object = None
    """The latest daemon to which it was reported."""
    listed_in: list = dataclasses.field(default_factory=list)
    """The turns at whose end a daemon first heard of it, and could not tell whether they had started it."""

    @property
    def possible_tasks(self):
        earlier = (work for turn in self.listed_in for work in turn.finished)
        return [
            *(task for turn in (self.turn, *self.listed_in) for task in (*turn.tasks, *turn.concerns)),
            *(task for work in earlier for task in work.possible_tasks),
        ]


@dataclasses.dataclass(eq=False)
class Request:
    """A message that the model sent for its tasks, and that wants a reply."""

    message: object
    turn: Turn
    tasks: list
    is_needed: bool
    """Whether the tasks cannot be finished without its result."""
    is_acknowledged: bool = False
    """Whether the call returned within its turn."""


@dataclasses.dataclass(eq=False)
class OutageReport:
    """An outage of which a daemon has been told."""

    outage: object
    at: float
    applied_at: float
