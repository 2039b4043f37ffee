"""Deliver messages through an agent's hooks, including the background hook that wakes an idle agent.

The core (`core.inbound.hook_delivery`) selects and marks the messages before any text is returned; this module frames
them. An agent that polls uses `pull` and `confirm` (`methods.messages.wait`) like any other client.
"""

from collections.abc import Iterable, Sequence

import msgspec
import trio

from fleettrio._util.observe import get_logger
from fleettrio.core.inbound.selection import FRAME_OVERHEAD
from fleettrio.core.model.calls import Offered, Unanswered
from fleettrio.core.model.events import HookDeliveryObserved
from fleettrio.core.model.requests import HookDeliveryRequested, ReplyReminderRequested
from fleettrio.core.model.rows import InboxRow, Key
from fleettrio.daemon.agents.framing import framed, interface_of
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.results import abandon_on_cancel, result_within
from fleettrio.daemon.socket.service import Connection
from fleettrio.errors import StoreError
from fleettrio.ids import Gid, MsgId, short_id
from fleettrio.transports.base import Text
from fleettrio.transports.text.frame import reminder

DRIFT_CHECK_TIMEOUT_S = 2.0
"""The longest that a non-waiting call waits for a worktree drift check."""
_SEPARATOR_SIZE = 2
"""Characters between two messages."""

log = get_logger("handing")


class FramedMessage(msgspec.Struct, frozen=True):
    """A message that is marked as being delivered to an agent. It is never returned a second time."""

    msg_id: MsgId
    short: str
    nonce: str
    text: Text
    row: InboxRow


class HookDeliverer:
    """Fetches messages for hooks, and reports confirmations to the core."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor

    async def take(
        self,
        gid: Gid,
        *,
        whens: frozenset[str],
        budget: int,
        limit: int,
        via: str,
        connection: Connection,
        wait_scope: trio.CancelScope | None = None,
        takes_task: bool = True,
        ends_turn: bool = False,
    ) -> list[FramedMessage]:
        """Return up to `limit` deliverable messages for `gid`, in about `budget` characters.

        If there are none, wait until `wait_scope` ends. `via` is `hook`, or `rewake`, which delivers only while the
        agent is idle.

        Each message is committed as `injecting` before this returns, and becomes `unconfirmed` unless `confirm` is
        called for it. Cancellation before the commit takes nothing. After it, the messages become `unconfirmed`
        immediately.
        """
        executor = self._executor
        call, wait = executor.calls.new(), wait_scope is not None
        request = HookDeliveryRequested(
            call=call,
            session=connection.session,
            gid=gid,
            whens=whens,
            max_chars=budget,
            max_messages=limit,
            via=via,
            wait=wait,
            accepts_task=takes_task,
            ends_turn=ends_turn,
        )
        await executor.handle(request)
        offered = await result_within(
            executor, call, connection, wait_scope or trio.move_on_after(DRIFT_CHECK_TIMEOUT_S)
        )
        if offered is None:
            return []
        assert isinstance(offered, Offered)
        async with abandon_on_cancel(executor, (call,), connection):
            return await self._framed(offered.keys, budget)

    async def confirm(self, gid: Gid, *, nonces: Iterable[str], turn: str = "") -> None:
        """Record that the agent received the messages with these nonces. Late confirmations also count."""
        if ids := self._executor.nonces.delivered(nonces, gid):
            await self._executor.handle(HookDeliveryObserved(gid, ids, turn))

    async def reply_reminder(self, gid: Gid) -> str:
        """Return a reminder of the agent's unanswered messages, or an empty string if its turn may end."""
        unanswered = await self._executor.request(ReplyReminderRequested(NEW_CALL, gid), Unanswered)
        return "\n".join(self._reminder(row) for row in unanswered.rows)

    def _reminder(self, row: InboxRow) -> str:
        short, sender = short_id(row.msg_id), self._executor.gateway.leads.correspondent(row)
        nonce = self._executor.nonces.issue(row.msg_id, row.gid)
        return reminder(short, sender, nonce, interface_of(row.gid, self._executor))

    async def _framed(self, keys: Sequence[Key], budget: int) -> list[FramedMessage]:
        """Frame every message, truncating each to the space that the earlier ones left."""
        messages: list[FramedMessage] = []
        rows = [row for row in await self._executor.store.lookup_inbox(keys) if row is not None]
        for number, row in enumerate(rows, 1):
            try:
                text = await framed(row, self._executor, max(0, budget - FRAME_OVERHEAD * (len(rows) - number)))
            except StoreError as error:  # unless it has failed as damaged, it will be reported as unconfirmed
                log.error("cannot load message for hook delivery", msg_id=row.msg_id, reason=str(error))
                continue
            budget -= len(text.framed.encode()) + _SEPARATOR_SIZE
            messages.append(FramedMessage(row.msg_id, short_id(row.msg_id), text.nonce, text, row))
        return messages
