"""Count how often a conversation between two agents has changed direction without operator input.

    one ──0──► two ──1──► one ──2──► two …          one ──0──► two ──1──► one's waiting call ──0──► two …

Rules:
1. A message's `exchange` is one more than that of the last message delivered to its sender from its recipient in the
   same trace, or else 0. A reply that completes a call wakes nobody, so it is not recorded as delivered. A message
   that was written before that one arrived, as a pool's queued task may be, repeats its sender's last count.
2. Only the sender's host knows which replies were awaited, so the number travels in the header. The recipient's host
   accepts at most one more than its own agent last sent, and assumes that much if the header has none.
3. Operator input on either host therefore resets the count on both, and the count survives a restart of either.
4. A response returns its recipient to the depth at which it last wrote, so the budget limits a conversation and the
   depth limits a chain. Each step of the count allows only `RETURNS_PER_EXCHANGE` of these. Every loop thus increases
   either a count or the depth.
5. Memory is bounded per host, so one host cannot evict another's conversations.
6. The notices that requests get no answer are a conversation with the gateway, whoever the requests went to. A notice
   counts as a request and its reply, if that request was sent after the last delivered notice.
7. In *delegation*, one agent gives the tasks and the other only answers them. A new task after a first reply then has
   the count of the task before it, and every first reply returns the depth. The sender's host decides this alone. An
   agent that thanks for each reply in new words looks the same, so only a limited number of tasks is exempt.
"""

from collections import OrderedDict

import msgspec

from fleettrio.core.model.rows import InboxRow
from fleettrio.ids import Gid, HostId, MsgId, TraceId, WallMs
from fleettrio.limits import MAX_BUDGET
from fleettrio.wire.gids import msg_id_wall_ms

SIDES_PER_HOST = 2_048
RETURNS_PER_EXCHANGE = 8
MAX_UNASKED = 8
"""After this many messages that were not first replies, an agent no longer counts as one that only answers."""
_EVERYTHING = ""
_NONE = -1


class _Side(msgspec.Struct, gc=False):
    """A local agent's view of its conversation with one other agent in one trace."""

    since: int = 0
    """The number of the latest operator input that has been applied."""
    sent: int | None = None
    """The count of its last message, or None if that is unknown."""
    received: int = _NONE
    depth: int | None = None
    """The agent's own depth when it last wrote."""
    returns: int = 0
    received_at: int = 0
    """When the last delivered message arrived."""
    owed: int = 0
    """The number of its requests whose first reply has not been delivered."""
    unasked: int = 0
    is_answered: bool = False
    """Whether the last delivered message was a first reply, and no task has followed it."""
    tasks: set[int] | None = None
    """The hashes of its exempt tasks."""

    def exempt(self, task: bytes, allowance: int) -> None:
        """Take back the last round trip if this task continues a delegation."""
        self.tasks = self.tasks or set()
        if self.unasked < MAX_UNASKED and len(self.tasks) < allowance and hash(task) not in self.tasks:
            self.tasks.add(hash(task))
            self.received = max(_NONE, self.received - 2)
        self.is_answered = False

    def count(self, claimed: int | None) -> int:
        if self.sent is None:
            return min(claimed or 0, MAX_BUDGET)
        return self.sent + 1 if claimed is None else min(claimed, self.sent + 1)


class Exchanges:
    """The counts of the local agents' recent conversations."""

    def __init__(self) -> None:
        self._sides: dict[HostId, OrderedDict[tuple[Gid, Gid, TraceId], _Side]] = {}
        self._input_seq = 0
        self._last_input: OrderedDict[str, int] = OrderedDict()
        """The number of the latest operator input for each gid or trace id."""

    def sent(
        self,
        sender: Gid,
        recipient: Gid,
        host: HostId,
        trace_id: TraceId,
        depth: int,
        msg_id: MsgId,
        task: bytes | None,
        allowance: int,
    ) -> int:
        """Record that `sender`, which is at `depth`, writes to an agent on `host`. Return the message's count.

        `task` is the content of a message that wants a reply. At most `allowance` of them are exempt.
        """
        side = self._side(host, (sender, recipient, trace_id))
        side.owed += task is not None
        if (
            side.sent is None
            or side.sent == _NONE
            or not side.received_at
            or msg_id_wall_ms(msg_id) >= side.received_at
        ):
            if side.is_answered and task is not None:
                side.exempt(task, allowance)
            side.sent = side.received + 1
        side.depth = depth
        return side.sent

    def count(self, row: InboxRow, claimed: int | None) -> int:
        """Return the count of a received message whose header says `claimed`."""
        return 0 if claimed == 0 else self._side(row.from_host, (row.gid, row.sender, row.trace_id)).count(claimed)

    def delivered(self, row: InboxRow, claimed: int | None, *, is_call: bool, is_first_reply: bool) -> int:
        """Record a delivery, and return the depth at which it leaves the recipient.

        A call is never a response. Nor is a message without a count, since its host relies on depth to end a loop.
        """
        side = self._side(row.from_host, (row.gid, row.sender, row.trace_id))
        count = side.count(claimed)
        if count > max(side.received, 0):
            side.returns = RETURNS_PER_EXCHANGE
        side.received, side.received_at = count, row.arrived_at
        side.is_answered = is_first_reply and side.owed > 0 and claimed is not None
        if side.is_answered:
            side.owed -= 1
            side.returns += 1
        else:
            side.unasked += 1
        if is_call or claimed is None or side.depth is None or not side.returns:
            return row.depth
        side.returns -= 1
        return min(row.depth, side.depth)

    def count_notice(self, row: InboxRow, sent_at: WallMs) -> int:
        """Return the count of an outcome notice about a request that was sent at `sent_at`."""
        side = self._side(row.from_host, (row.gid, row.sender, row.trace_id))
        return max(1, side.received + 2 if sent_at >= side.received_at else side.received)

    def notice_delivered(self, row: InboxRow, sent_at: WallMs) -> None:
        side = self._side(row.from_host, (row.gid, row.sender, row.trace_id))
        side.received, side.received_at = self.count_notice(row, sent_at), max(row.arrived_at, side.received_at)

    def reset(self, *names: str) -> None:
        """Restart the counts of these gids and trace ids, or all counts if none is given."""
        self._input_seq += 1
        for name in names or (_EVERYTHING,):
            self._last_input[name] = self._input_seq
            self._last_input.move_to_end(name)
        while len(self._last_input) > SIDES_PER_HOST:
            self._last_input.popitem(last=False)

    def _side(self, host: HostId, name: tuple[Gid, Gid, TraceId]) -> _Side:
        if (sides := self._sides.get(host)) is None:
            sides = self._sides[host] = OrderedDict()
        if (side := sides.get(name)) is not None:
            sides.move_to_end(name)
        else:
            side = sides[name] = _Side()
            if len(sides) > SIDES_PER_HOST:
                sides.popitem(last=False)
        if side.since < self._input_seq:
            if any(self._last_input.get(part, 0) > side.since for part in (*name, _EVERYTHING)):
                side.sent = side.received = _NONE
                side.unasked = 0
                side.tasks = None
            side.since = self._input_seq
        return side
