"""The `pause` and `resume` methods: resolve the target and send the request to each affected host.

Each host applies the request on its own. For a fleet-wide request (everything, or a trace), a host that has not granted
`pause` is listed as `refused`; if the target is a single agent or host, as `failed`. A budget reaches a refusing host
with the conversation's next message (`core.inbound.budgets`).
"""

import contextlib

import trio

from fleettrio.core.control.pause import NOTHING_TO_RESUME
from fleettrio.core.fleet.roster import Target
from fleettrio.core.inbound.control_summary import ALL
from fleettrio.core.model.calls import Accepted
from fleettrio.core.model.requests import PauseRequested, WaitRequested
from fleettrio.core.model.rows import SentRow, SentState
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.views import reasons
from fleettrio.daemon.views.holds import NEEDS_OPERATOR, hold_of
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.reasons import NOT_GRANTED, refusal_of, why_refused
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid, HostId, TraceId, short_id
from fleettrio.schema import pauses as schema
from fleettrio.wire.gids import is_gid, is_trace_id

RECEIPT_TIMEOUT_S = 4.0
"""How long to wait for a host's receipt. An offline host applies the request when it reconnects."""


class PauseMethods:
    """Handlers for pausing and resuming delivery."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._me = executor.gateway.settings.me.host
        self._lookup = Lookup(executor)

    def methods(self) -> dict[str, Handler]:
        return {"pause": self.pause, "resume": self.resume}

    async def pause(self, params: schema.Pause, caller: Caller, connection: Connection) -> schema.Paused:
        return await self._set_paused(params, caller, connection, on=True)

    async def resume(self, params: schema.Pause, caller: Caller, connection: Connection) -> schema.Paused:
        return await self._set_paused(params, caller, connection, on=False)

    # --- helpers

    async def _set_paused(
        self, params: schema.Pause, caller: Caller, connection: Connection, *, on: bool
    ) -> schema.Paused:
        target, label, hosts = await self._permitted_target(params, caller, on=on)
        trace_id = self._executor.new_trace_id()
        remote = "" if target == ALL or is_trace_id(target) else label.removeprefix("host ")
        was_resting = not on and self._gateway.pools.members.resting(Gid(target), self._executor.clock.now())
        if was_resting and not self._is_held(Gid(target), hosts[-1]):
            hosts = hosts[:1]  # only this host knows of the rest, so the other one need not grant anything
        results = [
            await self._send_to(
                host,
                target,
                Gid(caller.gid),
                trace_id,
                connection,
                on=on,
                remote=remote if host != hosts[-1] else "",
                budget=params.budget or 0,
            )
            for host in hosts
        ]
        if was_resting and (here := results[0]).state == "done":
            more = "" if here.sentence == NOTHING_TO_RESUME else f"; {here.sentence}"
            here.sentence = f"it gets pool tasks again{more}"
        if not on:
            self._fail_where_held(results, target)
        resumed = any(each.state == "done" and not each.sentence.startswith(NOTHING_TO_RESUME) for each in results)
        return schema.Paused(label, results, resumed=resumed and not on)

    async def _permitted_target(
        self, params: schema.Pause, caller: Caller, *, on: bool
    ) -> tuple[str, str, list[HostId]]:
        """Resolve the target as `_target` does. Raise `CallError` if the request is invalid, or not the caller's."""
        if not caller.gid:
            raise CallError(FAILED, "no-identity", caller.problem or "cannot identify the caller", caller.hint)
        if params.all == bool(params.target):
            example = f"fleettrio {'pause' if on else 'resume'} AGENT"
            raise CallError(USAGE, "usage", "name an agent, a host or a trace, or give --all", example)
        target, label, hosts, is_broad = await self._target(params, Gid(caller.gid))
        if not caller.is_operator and (not on or is_broad):
            text = "only the operator can " + ("pause a host or the whole fleet" if on else "resume delivery")
            raise CallError(FAILED, "not-a-person", text, "ask this host's operator")
        if params.budget and (on or not is_trace_id(target)):
            text = "a budget can only be set by resuming a conversation, named by its trace or message id"
            raise CallError(USAGE, "usage", text, "fleettrio resume ID --budget 200")
        return target, label, hosts

    def _is_held(self, gid: Gid, host: HostId) -> bool:
        """Return whether an agent is known to be paused or unavailable."""
        agent, pauses = self._gateway.roster.find(gid), self._gateway.pauses
        return bool((agent and agent.unavailable) or pauses.for_agent(gid) or pauses.on_peer(host, gid))

    def _fail_where_held(self, results: list[schema.PausedAt], target: str) -> None:
        """Count a refusal as a failure if its host holds a message from this one, in the trace `target` or in any."""
        now = self._executor.clock.now()
        rows = (row for row in self._gateway.outbox.open_rows() if target in (ALL, row.trace_id))
        holds = ((row.to_host, hold_of(row, self._gateway, now)) for row in rows)
        holders = {host for host, held in holds if held and not held.queued and held.reason in NEEDS_OPERATOR}
        for result in results:
            if result.state == "refused" and result.host in holders:
                result.state = "failed"
                result.sentence = f"it still holds a message, so run this command there; {result.sentence}"

    async def _target(self, params: schema.Pause, gid: Gid) -> tuple[str, str, list[HostId], bool]:
        """Resolve the target of a request.

        Return its wire value, its display name, the hosts to notify (this host first, the target's host last), and
        whether it covers more than one agent or trace.
        """
        if params.all:
            return ALL, "everything", self._all_hosts(), True
        name, roster = params.target, self._gateway.roster
        found = roster.resolve_local(name)
        if isinstance(found, Target):
            hosts = list(dict.fromkeys((self._me, found.host)))
            return found.gid, roster.address(found.gid, found.host), hosts, False
        if (host := HostId(name.removeprefix("@"))) in {self._me, *roster.fleet_hosts, *roster.peers}:
            return host, f"host {host}", list(dict.fromkeys((self._me, host))), True
        if is_gid(name) and any(pause.target == name for pause in self._gateway.pauses):  # it has been removed
            return name, name, [self._me], False
        if "@" not in name and (trace_id := await self._trace(name, gid)):
            return trace_id, f"trace {trace_id}", self._all_hosts(), False
        raise CallError(
            FAILED,
            "no-such-target",
            f"{name!r} is not a known agent, host, trace or message",
            found.hint,
            found.tool_hint,
        )

    async def _trace(self, name: str, gid: Gid) -> str:
        if is_trace_id(name):
            return name
        inbox, sent = await self._executor.store.by_trace(name)
        traces = {row.trace_id for row in inbox} | {row.trace_id for row in sent}
        if len(traces) == 1:
            return traces.pop()
        try:
            inbox, sent = await self._lookup.both(name, gid)
        except CallError as problem:
            if problem.reason in ("no-such-message", "usage"):
                return ""
            raise
        return inbox[0].trace_id if inbox else sent[0].trace_id

    def _all_hosts(self) -> list[HostId]:
        fleet = self._gateway.fleet
        return [self._me, *sorted(host for host in fleet.hosts if host != self._me and fleet.trusts(host))]

    async def _send_to(
        self,
        host: HostId,
        target: str,
        sender: Gid,
        trace_id: TraceId,
        connection: Connection,
        *,
        on: bool,
        remote: str,
        budget: int,
    ) -> schema.PausedAt:
        """Send the request to `host`.

        `remote` names the target if it is on a different host, and is otherwise empty.
        """
        msg_id = self._executor.new_msg_id()
        try:
            event = PauseRequested(
                call=NEW_CALL,
                sender=sender,
                host=host,
                target=target,
                on=on,
                msg_id=msg_id,
                trace_id=trace_id,
                budget=budget,
            )
            result = await self._executor.request(event, Accepted)
        except CallFailed as problem:
            if host == self._me:
                raise
            return schema.PausedAt(host, "failed", str(problem))
        row = await self._await_receipt(result.rows[0], sender, connection)
        is_fleet_wide = target == ALL or is_trace_id(target)
        done = "paused; new messages are held"
        if remote:
            done = f"new messages from {remote} are held here"
        return self._host_result(row, host, done if on else row.detail or "resumed", is_fleet_wide=is_fleet_wide)

    async def _await_receipt(self, row: SentRow, sender: Gid, connection: Connection) -> SentRow:
        """Wait a limited time for the host's receipt, then return the row's current version."""
        with contextlib.suppress(trio.TooSlowError):
            event = WaitRequested(NEW_CALL, connection.session, sender, (row,), "delivered")
            await self._executor.request(event, limit_s=RECEIPT_TIMEOUT_S)
        return await self._lookup.refresh(row)

    def _host_result(self, row: SentRow, host: HostId, done: str, *, is_fleet_wide: bool) -> schema.PausedAt:
        match row.state:
            case SentState.DONE:
                return schema.PausedAt(host, "done", done)
            case SentState.FAILED:
                if refusal := refusal_of(row):
                    state = "refused" if is_fleet_wide and refusal == NOT_GRANTED else "failed"
                    return schema.PausedAt(host, state, why_refused(row, host, self._gateway))
                about, short = (reasons.FAILED, row.reason, row.detail), short_id(row.msg_id)
                why = reasons.reason_text(*about, who=host, host=host, short=short, kind=row.kind)
                return schema.PausedAt(host, "failed", why)
            case _:
                why = "the request applies once the host is online"
                if host in self._gateway.roster.bridged:
                    why = f"the request must cross the bridge; for its outcome: fleettrio show {short_id(row.msg_id)}"
                return schema.PausedAt(host, "waiting", f"no response yet; {why}")
