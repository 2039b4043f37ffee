"""What an agent takes by a call of its own, for those who serve such calls: hooks, and the call that wakes it.

The core decides what may land and marks it before anything is shown (`core.inbound.hook_delivery`); here it gets its frame. Polls of
an agent go by `pull` and `confirm` (`api.messages.wait`), as those of any client.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec
import trio

from fleettrio.api.server.listener import Connection
from fleettrio.api.server.results import or_given_up, result_within
from fleettrio.core.inbound.selection import FRAME_ROOM
from fleettrio.core.model.calls import Offered, Unanswered
from fleettrio.core.model.events import HookDeliveryObserved
from fleettrio.core.model.requests import HookDeliveryRequested, ReplyReminderRequested
from fleettrio.core.model.rows import InboxRow, Key
from fleettrio.errors import StoreError
from fleettrio.ids import Gid, MsgId, short_id
from fleettrio.observe import get_logger
from fleettrio.runtime.executor import Executor
from fleettrio.runtime.tasks.framing import framed, interface_of
from fleettrio.runtime.tasks.turn_end import turn_ended
from fleettrio.transports.base import Text
from fleettrio.transports.text.frame import reminder

__all__ = ("Handed", "Handing")

LOOK_S = 2.0
"""A call that does not wait for messages waits so long at most for a look at the work tree."""
_BETWEEN = 2
"""Characters between two messages."""

log = get_logger("handing")


class Handed(msgspec.Struct, frozen=True):
    """One message for one agent, marked as handed out: it is never given again."""

    msg_id: MsgId
    short: str
    nonce: str
    text: Text
    row: InboxRow


class Handing:
    def __init__(self, executor: Executor) -> None:
        self._executor = executor

    async def take(
        self,
        gid: Gid,
        *,
        whens: frozenset[str],
        room: int,
        most: int,
        via: str,
        connection: Connection,
        patience: trio.CancelScope | None = None,
        takes_task: bool = True,
    ) -> list[Handed]:
        """What may land in the agent `gid` now: at most `most` messages in about `room` characters; nothing there, wait
        until `patience` ends. `via` is `hook`, or `rewake`: that one takes only while the agent is at rest.

        Each is committed `injecting` before this returns; what is not shown after all is `unconfirmed` (`seen`).
        Cancelled before that nothing was taken; cancelled later, what was taken is `unconfirmed` at once.
        """
        executor = self._executor
        call, wait = executor.calls.new(), patience is not None
        asked = HookDeliveryRequested(
            call=call,
            session=connection.session,
            gid=gid,
            whens=whens,
            room=room,
            most=most,
            via=via,
            wait=wait,
            takes_task=takes_task,
        )
        await executor.handle(asked)
        offered = await result_within(executor, call, connection, patience or trio.move_on_after(LOOK_S))
        if offered is None:
            return []
        assert isinstance(offered, Offered)
        async with or_given_up(executor, (call,), connection):
            return await self._framed(offered.keys, room)

    async def seen(self, gid: Gid, *, nonces: Iterable[str], turn: str = "") -> None:
        """The agent shows that it has what was delivered with these nonces. Evidence that comes late counts, too."""
        if ids := self._executor.nonces.delivered(nonces, gid):
            await self._executor.handle(HookDeliveryObserved(gid, ids, turn))

    async def turn_ended(self, gid: Gid, words: bytes | None, how: str, turn: str = "") -> None:
        """The turn of this agent is over: `words` and `how` as in `core.model.events.TurnEnded`. First of all that its last
        hook says: what it took by calls is known to be in it by then, and what it takes next belongs to the next turn.
        """
        await self._executor.handle(turn_ended(gid, words, how, self._executor, turn))

    async def nag(self, gid: Gid) -> str:
        """What to say to an agent whose turn is about to end without an answer that it owes; empty: let it end."""
        executor = self._executor
        call = executor.calls.new()
        await executor.handle(ReplyReminderRequested(call, gid))
        unanswered = await executor.calls.result(call)
        assert isinstance(unanswered, Unanswered)
        return "\n".join(self._reminder(row) for row in unanswered.rows)

    def _reminder(self, row: InboxRow) -> str:
        short, sender = short_id(row.msg_id), self._executor.gateway.leads.correspondent(row)
        nonce = self._executor.nonces.draw(row.msg_id, row.gid)
        return reminder(short, sender, nonce, interface_of(row.gid, self._executor))

    async def _framed(self, keys: Sequence[Key], room: int) -> list[Handed]:
        """All of them, each cut to what those before it left."""
        handed: list[Handed] = []
        rows = [row for row in await self._executor.store.known(keys) if row is not None]
        for number, row in enumerate(rows, 1):
            try:
                text = await framed(row, self._executor, max(0, room - FRAME_ROOM * (len(rows) - number)))
            except StoreError as error:  # it stays marked: nobody sees it, and it is told as unconfirmed
                log.error("not handed out", msg_id=row.msg_id, reason=str(error))
                continue
            room -= len(text.framed.encode()) + _BETWEEN
            handed.append(Handed(row.msg_id, short_id(row.msg_id), text.nonce, text, row))
        return handed
