"""Count the identical bodies that two agents have exchanged in the last five minutes.

Rules:
1. A completed call does not count. A message sent as a call counts only once its caller has stopped waiting, and any
   other counts until a waiting call receives its reply.
2. Only the sender's host knows this, so a SEND carries that host's count in `repeats`. The recipient's host uses the
   lower of that and its own, which leaves out attempts that never arrived.
3. Memory is bounded per host, so one host cannot evict another's bodies.
4. A copy that has failed does not count, so that a task can be sent again. Only a limited number in a row is exempt.
"""

from collections import OrderedDict
from collections.abc import Callable

from fleettrio.core.model.rows import Key
from fleettrio.ids import Gid, HostId, MsgId, WallMs

WINDOW_MS = 5 * 60_000
BODIES_PER_HOST = 1_024
MAX_COPIES = 1_000

Pair = tuple[Gid, Gid]
_Name = tuple[Pair, int]
_Copies = dict[MsgId, WallMs]


def pair_of(one: Gid, other: Gid) -> Pair:
    """Return a key for two entities that does not depend on their order."""
    return (one, other) if one <= other else (other, one)


class Repeats:
    """The recent bodies of each pair of agents."""

    def __init__(self) -> None:
        self._bodies: dict[HostId, OrderedDict[_Name, _Copies]] = {}
        self._requests: OrderedDict[Key, tuple[_Copies, WallMs, Gid | None]] = OrderedDict()
        """For each recent message: the copies among which it may count, its time and, for a call, its sender."""
        self._failures: OrderedDict[Key, int] = OrderedDict()
        """For each recent rerun, the number of failed copies that were discounted before it."""

    def sent(self, key: Key, sender: Gid, host: HostId, body: bytes, at: WallMs, *, is_call: bool) -> int:
        """Record a message to an agent on `host`, and return the number of earlier copies."""
        copies = self._earlier(host, (pair_of(sender, key[1]), hash(body)), key[0], at)
        earlier = len(copies)
        if not is_call:
            copies[key[0]] = at
        self._requests[key] = copies, at, sender if is_call else None
        if len(self._requests) > BODIES_PER_HOST:
            self._requests.popitem(last=False)
        return earlier

    def received(self, msg_id: MsgId, pair: Pair, host: HostId, body: bytes, at: WallMs, claimed: int | None) -> int:
        """Record a message from `host`, and return the number of earlier copies, which is at most `claimed`."""
        copies = self._earlier(host, (pair, hash(body)), msg_id, at)
        while claimed is not None and len(copies) > claimed:
            del copies[next(iter(copies))]
        copies[msg_id] = at
        return len(copies) - 1

    def discount(self, key: Key) -> None:
        """Stop counting a message that was a completed call, or that was never sent."""
        if request := self._requests.pop(key, None):
            request[0].pop(key[0], None)

    def discount_failures(self, key: Key, has_failed: Callable[[Key], bool], allowance: int) -> int:
        """Stop counting the failed copies of the message that was just sent, and return their number."""
        copies = self._requests[key][0]
        earlier = [(msg_id, key[1]) for msg_id in copies if msg_id != key[0]]
        failed = [*filter(has_failed, earlier)]
        total = len(failed) + max((self._failures.get(each, 0) for each in earlier), default=0)
        if not failed or total > allowance:
            return 0
        for each in failed:
            del copies[each[0]]
            self._requests.pop(each, None)
        self._failures[key] = total
        if len(self._failures) > BODIES_PER_HOST:
            self._failures.popitem(last=False)
        return len(failed)

    def not_awaited(self, key: Key) -> Gid | None:
        """Count a message whose sender is not waiting for the reply. Return the sender if it was sent as a call."""
        if key not in self._requests:
            return None
        copies, at, caller = self._requests[key]
        copies[key[0]] = at
        return caller

    def clear(self) -> None:
        self._bodies.clear()
        self._requests.clear()
        self._failures.clear()

    def _earlier(self, host: HostId, name: _Name, msg_id: MsgId, at: WallMs) -> _Copies:
        if (bodies := self._bodies.get(host)) is None:
            bodies = self._bodies[host] = OrderedDict()
        copies = bodies[name] = bodies.pop(name, {})
        if len(bodies) > BODIES_PER_HOST:
            bodies.popitem(last=False)
        copies.pop(msg_id, None)
        while copies:
            oldest = next(iter(copies))
            if abs(at - copies[oldest]) < WINDOW_MS and len(copies) <= MAX_COPIES:
                break
            del copies[oldest]
        return copies
