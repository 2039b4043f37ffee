"""The `peek`, `interrupt`, `approve` and `deny` methods. The agent's own host authorises and carries out each one."""

import shlex
from collections.abc import Sequence

import msgspec
import trio

from fleettrio.core.agents.steering import MAX_JOBS, NOT_STARTED, TURN_OVER
from fleettrio.core.fleet.roster import Target
from fleettrio.core.model.requests import SteerRequested
from fleettrio.core.model.rows import SentRow, SentState
from fleettrio.daemon.methods.agents.seen import SeenRequests, Viewer, viewer_of
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid, HostId
from fleettrio.integrations.harnesses.dialogs import is_incomplete
from fleettrio.schema import steering as schema
from fleettrio.transports.text.sanitise import clean, clean_strings
from fleettrio.wire.bodies import APPROVE, DENY, INTERRUPT, PEEK, STEER_GRANTS, TURN, SteerBody, SteeredBody

START_S, START_POLL_S = 5.0, 0.2
"""How long an interrupt waits for a delivered message to start its turn."""
RECEIPT_S = 1.0
"""How long it waits for the receipt that ends an interrupted task."""
_NOT_RECEIVED = (SentState.RECALLED, SentState.EXPIRED, SentState.FAILED, SentState.SUPERSEDED)
_ACTIONS = {PEEK: "peek at", TURN: "interrupt", APPROVE: "approve the request of", DENY: "deny the request of"}
_HINTS = {
    "not-a-person": "ask this host's operator",
    "not-granted": "on the fleet owner's host: fleettrio host grant {me} {grant}",
    "not-yours": "`fleettrio cancel ID --interrupt` ends a task that you sent; for any other, ask the operator",
    "steering-off": "ask the operator of {host}, who has set [host] remote_steering = false",
    "not-started": "try again in a moment",
    "not-interruptible": "interrupt it on {host}, or hold its next messages: fleettrio pause {agent}",
    "not-interrupted": "see its screen with `fleettrio peek {agent}`; `fleettrio stop {agent}` removes it",
    "not-decidable": "answer it in the agent's terminal on {host}",
    "request-incomplete": "deny it, or approve it unread: fleettrio approve {agent} --request {request} --incomplete",
    "recipient-gone": "fleettrio list",
    "busy": "try again in a moment",
    "unknown-kind": "update fleettrio on {host}",
    "internal-error": "run `fleettrio logs` on {host}",
}
_TOOL_HINT = "if it must be stopped, ask the user"
_TOOL_HINTS = {TURN_OVER: "fleet_trace shows its outcome", NOT_STARTED: _HINTS[NOT_STARTED], "busy": _HINTS["busy"]}
"""For `fleet_cancel`, whose caller can neither peek nor run commands."""


class _Turn(msgspec.Struct):
    turn: str


class SteeringMethods:
    """Handlers for seeing and steering agents."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._roster = executor.gateway.roster
        self._seen = SeenRequests()
        self._dialogs: dict[Gid, schema.DialogView] = {}
        """The dialog that each agent last reported, until it is decided or gone."""

    def methods(self) -> dict[str, Handler]:
        return {"peek": self.peek, "interrupt": self.interrupt, "approve": self.approve, "deny": self.deny}

    async def peek(self, params: schema.Peek, caller: Caller, connection: Connection) -> schema.Peeked:
        gid, host = self._agent(params.agent)
        peeked = await self._peek(gid, host, self._supervisor(caller, gid, "peek at an agent"), params.lines)
        peer = self._roster.peers.get(host)
        offset_ms = round(peer.offset_ms, -3) if peer else 0  # whole seconds, so that repeated results are equal
        peeked.since -= offset_ms
        if peeked.active_at:
            peeked.active_at -= offset_ms
        for task in filter(None, (peeked.task, *peeked.waiting, *peeked.queue)):
            task.since -= offset_ms
        if peeked.unavailable and peeked.unavailable.until:
            peeked.unavailable.until -= offset_ms
        if peeked.dialog and not connection.is_background:
            self._seen.record(gid, await _viewer(connection), peeked.dialog.request, is_displayed=params.displayed)
        return peeked

    async def _peek(self, gid: Gid, host: HostId, by: Gid, lines: int) -> schema.Peeked:
        peeked = await self._ask(host, SteerBody(op=PEEK, agent=gid, by=by, lines=lines), schema.Peeked)
        self._dialogs.pop(gid, None)
        if peeked.dialog:
            peeked.dialog.incomplete = is_incomplete(peeked.dialog.text)
            self._dialogs[gid] = peeked.dialog
        return peeked

    async def interrupt(self, params: schema.Interrupt, caller: Caller, _: Connection) -> schema.Interrupted:
        (gid, host), by = self._agent(params.agent), identity_of(caller)
        if not (turn := _checked_id(params.turn)):
            turn = (await self._ask_once_started(host, SteerBody(op=TURN, agent=gid, by=by), _Turn)).turn
        return await self._ask_once_started(
            host, SteerBody(op=INTERRUPT, agent=gid, by=by, turn=turn), schema.Interrupted
        )

    async def interrupt_tasks(self, rows: Sequence[SentRow], by: Gid) -> list[str]:
        """Interrupt each recipient that has received its copy of a message, and return their addresses.

        Raises the first error once all were tried. A turn that is over is an error only if no copy was stopped.
        """
        outbox, errors, interrupted = self._executor.gateway.outbox, list[CallError | CallFailed](), list[SentRow]()

        async def interrupt(row: SentRow) -> None:
            try:
                async with limiter:
                    body = SteerBody(op=INTERRUPT, agent=row.gid, by=by, task=row.msg_id)
                    await self._ask_once_started(row.to_host, body, schema.Interrupted)
                interrupted.append(row)
            except (CallError, CallFailed) as error:
                row = outbox.latest(row)
                is_pulled = row.state is SentState.DRAINED and not (row.answer or row.answered_by)
                if is_pulled and error.reason in (TURN_OVER, "recipient-gone"):
                    address = self._roster.address(row.gid, row.to_host)
                    text = f"cannot interrupt {address}: it fetched the message itself"
                    errors.append(
                        CallError(FAILED, "not-interruptible", text, "send it a message that asks it to stop")
                    )
                elif row.state not in _NOT_RECEIVED:  # the recall may have succeeded meanwhile
                    errors.append(error)

        limiter = trio.CapacityLimiter(MAX_JOBS // 2)
        async with trio.open_nursery() as nursery:
            for row in rows:
                if row.to_host and row.state not in _NOT_RECEIVED:
                    nursery.start_soon(interrupt, row)
        has_effect = interrupted or any(outbox.latest(row).state is SentState.RECALLED for row in rows)
        if error := next((each for each in errors if each.reason != TURN_OVER or not has_effect), None):
            raise error
        with trio.move_on_after(RECEIPT_S):
            await self._executor.wait_until(lambda: not any(_is_open_task(outbox.latest(row)) for row in interrupted))
        return sorted(self._roster.address(row.gid, row.to_host) for row in interrupted)

    async def _ask_once_started[R](self, host: HostId, body: SteerBody, result_type: type[R]) -> R:
        """Send a request about a turn, waiting briefly if a message has yet to start or join it."""
        deadline = trio.current_time() + START_S
        while True:
            try:
                return await self._ask(host, body, result_type)
            except CallError as error:
                if error.reason != NOT_STARTED or trio.current_time() > deadline:
                    raise
            await trio.sleep(START_POLL_S)

    async def approve(self, params: schema.Decide, caller: Caller, connection: Connection) -> schema.Decided:
        return await self._decide(APPROVE, params, caller, connection)

    async def deny(self, params: schema.Decide, caller: Caller, connection: Connection) -> schema.Decided:
        return await self._decide(DENY, params, caller, connection)

    async def _decide(self, op: str, params: schema.Decide, caller: Caller, connection: Connection) -> schema.Decided:
        gid, host = self._agent(params.agent)
        by = self._supervisor(caller, gid, "decide a permission request")
        request = _checked_id(params.request) or self._seen.get(gid, await _viewer(connection))
        address, gateway = self._roster.address(gid, host), self._executor.gateway
        is_granted = gateway.fleet.may_steer(me := gateway.settings.me.host, host, STEER_GRANTS[op])
        if not request and not is_granted:
            text = f"cannot {_ACTIONS[op]} {address}: {me} does not have the `approve` grant"
            raise CallError(FAILED, "not-granted", text, _HINTS["not-granted"].format(me=me, grant="peek approve"))
        if not request:
            text = f"this terminal or script has not seen a permission request of {address} that can be decided here"
            raise CallError(FAILED, "not-seen", text, f"fleettrio peek {address}")
        if op == APPROVE and is_granted and not self._text(gid, request) and gateway.fleet.may_steer(me, host, "peek"):
            await self._peek(gid, host, by, 0)
        body = SteerBody(op=op, agent=gid, by=by, request=request, incomplete=params.incomplete)
        text = self._text(gid, request)
        decided = await self._ask(host, body, schema.Decided, request=request, approved=op == APPROVE, text=text)
        self._dialogs.pop(gid, None)
        return decided

    def _supervisor(self, caller: Caller, agent: Gid, action: str) -> Gid:
        """Return the caller's gid if it is the operator, or the delegate that spawned the agent."""
        gid = identity_of(caller)
        if not caller.is_operator and not self._executor.gateway.delegations.over(agent, gid):
            raise CallError(FAILED, "not-a-person", f"only the operator can {action}", _HINTS["not-a-person"])
        return gid

    def _text(self, gid: Gid, request: str) -> str:
        dialog = self._dialogs.get(gid)
        return dialog.text if dialog and dialog.request == request else ""

    def _agent(self, address: str) -> tuple[Gid, HostId]:
        found = self._roster.resolve(address)
        if not isinstance(found, Target):
            raise CallError(FAILED, "no-such-agent", found.message, found.hint, found.tool_hint)
        if found.name == "human":
            raise CallError(
                FAILED, "not-an-agent", f"{address} is an operator, not an agent", "fleettrio list", "call fleet_list"
            )
        return found.gid, found.host

    async def _ask[R](self, host: HostId, body: SteerBody, result_type: type[R], **known: object) -> R:
        """Send a request and return its result. Raises `CallError` or `CallFailed`."""
        executor, address = self._executor, self._roster.address(body.agent, host)
        msg_id, trace_id = executor.new_msg_id(), executor.new_trace_id()
        response = await executor.request(SteerRequested(NEW_CALL, host, body, msg_id, trace_id), SteeredBody)
        if response.reason:
            raise self._refusal(host, body, response.reason, response.detail)
        try:
            return msgspec.convert(
                {**clean_strings(dict(response.result or {})), **known, "agent": address}, result_type
            )
        except msgspec.ValidationError as error:
            text = f"{host} sent an invalid response: {clean(str(error))}"
            raise CallError(FAILED, "malformed", text, f"update fleettrio on {host}") from None

    def _refusal(self, host: HostId, body: SteerBody, reason: str, detail: str) -> CallError:
        address, me = self._roster.address(body.agent, host), self._executor.gateway.settings.me.host
        hint = _HINTS.get(reason, "fleettrio peek {agent}").format(
            agent=address, host=host, me=me, grant=STEER_GRANTS[body.op], request=shlex.quote(body.request)
        )
        text = f"cannot {_ACTIONS.get(body.op, body.op)} {address}: {clean(detail)}"
        return CallError(FAILED, reason, text, hint, _TOOL_HINTS.get(reason, _TOOL_HINT))


async def _viewer(connection: Connection) -> Viewer:
    return await trio.to_thread.run_sync(viewer_of, connection.ancestors, abandon_on_cancel=True)


def _is_open_task(row: SentRow) -> bool:
    return row.wants_reply and not (row.answer or row.answered_by) and row.state is not SentState.UNCONFIRMED


def _checked_id(value: str) -> str:
    if len(value) > 64 or not value.isprintable():
        raise CallError(USAGE, "usage", f"{value!a} is not an id", "copy it from `fleettrio peek`")
    return value
