"""Count a message's depth: the number of agent hops since an operator was last involved.

    operator's message: 0 ──delivered──► that agent's messages: 1 ──delivered──► the next agent's messages: 2 …

Rules:
1. An operator's message has depth 0. An agent's message is one deeper than the deepest message that the agent received
   in its current or previous turn, and continues that message's trace.
2. A turn starts when a message is injected into an idle agent, when a pull returns messages, or when an idle agent is
   seen working. It ends when the agent is seen idle.
3. A message or typed prompt from an operator resets the count, and earlier messages no longer matter.
4. A scheduled message has the depth of the turn in which it was scheduled.
5. A completed call adds no depth (`core.inbound.loop_guard`), and nor does the back and forth of a conversation
   (`core.inbound.exchanges`).
6. Every turn of a task has the depth and trace of its first.
"""

from collections.abc import Callable, Container, Iterable, Sequence

import msgspec

from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.rows import InboxRow
from fleettrio.ids import Gid, HostId, TraceId
from fleettrio.wire.kinds import Kind

MAX_DEPTH = 32
"""The depth from which messages are held, and questions and SPAWN requests fail."""


class HopContext(msgspec.Struct, frozen=True):
    """A hop depth and the trace to continue. `trace_id` is None if a new trace starts here."""

    depth: int
    trace_id: TraceId | None = None


ORIGIN = HopContext(0)


class _Turns(msgspec.Struct):
    """The deepest messages that an agent received in its previous and current turns."""

    previous: HopContext = ORIGIN
    current: HopContext = ORIGIN
    has_ended: bool = False

    @property
    def deepest(self) -> HopContext:
        return max(self.current, self.previous, key=lambda step: step.depth)

    def begin(self) -> None:
        self.previous, self.current, self.has_ended = self.current, ORIGIN, False


class Depths:
    """Tracks the messages that each local agent receives, to compute the depth of those that it sends."""

    def __init__(self, me: GatewayIdentity, on_sending: Callable[[Gid], None], delegates: Container[Gid]) -> None:
        self.delegates = delegates
        self._me = me
        self._on_sending = on_sending
        """Records a delivery that the agent may already be acting on, although its transport has not reported it."""
        self._turns: dict[Gid, _Turns] = {}

    def start(self, rows: Iterable[InboxRow]) -> None:
        """Restore depths from the latest stored deliveries, given oldest first. Each counts as a separate turn."""
        for row in rows:
            self.delivered(row)

    def is_operator(self, gid: Gid, host: HostId) -> bool:
        """Return whether `gid` is the operator of `host`."""
        return gid == human_of(self._me.fleet_id, host)

    def next_hop(self, sender: Gid) -> HopContext:
        """Return the depth and trace of a message that the local entity `sender` sends now."""
        if sender == self._me.human or sender in self.delegates:
            return ORIGIN
        self._on_sending(sender)
        deepest = self.current(sender)
        return HopContext(deepest.depth + 1, deepest.trace_id)

    def answer_depth(self, sender: Gid, original: InboxRow) -> int:
        """Return the depth of an answer from `sender` to `original`."""
        depth = self.next_hop(sender).depth
        return depth if sender == self._me.human or original.kind == Kind.REPLY else max(depth, original.depth + 1)

    def delivered(self, *rows: InboxRow, depths: Sequence[int] = ()) -> None:
        """Record messages that were injected or pulled together. If `depths` is given, it replaces their own."""
        for index, row in enumerate(rows):
            turns = self._turns.setdefault(row.gid, _Turns())
            if row.depth == 0:  # sent or resumed by an operator
                self._turns[row.gid] = _Turns(current=HopContext(0, row.trace_id))
                continue
            if turns.has_ended or (index == 0 and row.when != "now" and turns.current is not ORIGIN):
                turns.begin()
            step = HopContext(depths[index] if depths else row.depth, row.trace_id)
            turns.current = max(step, turns.current, key=lambda step: step.depth)

    def prompt_typed(self, gid: Gid) -> None:
        """Reset an agent's depth because the operator typed a prompt into it."""
        self._turns[gid] = _Turns()

    def current(self, gid: Gid) -> HopContext:
        """Return the depth and trace that the agent's messages continue."""
        return self._turns[gid].deepest if gid in self._turns else ORIGIN

    def resume(self, gid: Gid, context: HopContext) -> None:
        """Give a turn the depth and trace of the task that it continues, whatever the agent did in between."""
        self._turns[gid] = _Turns(current=context)

    def spawned(self, gid: Gid, depth: int) -> None:
        """Start a new agent's first turn at the depth of the request that spawned it."""
        self._turns[gid] = _Turns(current=HopContext(depth))

    def status_changed(self, gid: Gid, status: str) -> None:
        """Update an agent's turn boundaries after its status changed."""
        turns = self._turns.get(gid)
        if turns is None:
            return
        if status == "idle":
            turns.has_ended = True
        elif status == "working" and turns.has_ended:
            turns.begin()

    def forget(self, gid: Gid) -> None:
        self._turns.pop(gid, None)
