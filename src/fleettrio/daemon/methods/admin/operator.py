"""Track the operator's activity, summarise events since they were last active, and test notifications."""

from fleettrio import schema
from fleettrio._util.phrases import counted
from fleettrio.core.model.actions import Notify
from fleettrio.core.notify.operator import OperatorActed
from fleettrio.daemon.notify import Notifier
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import ASK_OPERATOR
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.store.queries import ActivitySummary
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import Viewer
from fleettrio.errors import FAILED
from fleettrio.ids import Gid, WallMs
from fleettrio.schema import operator
from fleettrio.wire.envelope import Kind

AWAY_MS = 15 * 60_000
ACTIVITY_INTERVAL_MS = 10_000
MAX_PREVIEWS = 5
_ORDER = ("answered", "delivered", "ended", "failed", "expired", "unconfirmed", "unknown")
_HOST_EVENTS = {"silent": "{} became unresponsive", "left": "{} shut down", "back": "{} is back online"}


class OperatorMethods:
    """Handlers for `beside`, the summary shown when the operator returns, and `notify`."""

    def __init__(self, executor: Executor, notifier: Notifier) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._notifier = notifier
        self._viewer = Viewer(executor, Lookup(executor))

    def methods(self) -> dict[str, Handler]:
        return {"beside": self.beside, "notify": self.notify}

    async def on_call(self, method: str, caller: Caller, connection: Connection) -> None:
        """Record operator activity if the request comes from the operator's terminal. Runs before every request."""
        terminal = connection.ancestors[0].tty if connection.ancestors else ""
        if not caller.is_operator or not terminal or connection.is_background or method in ("hello", "beside"):
            return
        self._notifier.set_terminal(terminal)
        if self._now() >= self._gateway.operator_seen_at + ACTIVITY_INTERVAL_MS:
            await self._executor.handle(OperatorActed())

    async def beside(self, _params: schema.Empty, caller: Caller, connection: Connection) -> operator.ActivitySummary:
        """Return the caller's queued messages and, for a returning operator, a summary of missed events.

        The call counts as operator activity only after the summary has been built.
        """
        summary = operator.ActivitySummary()
        if caller.gid and not caller.problem:
            gid = Gid(caller.gid)
            rows = await self._executor.store.inbox_rows(gid, open_only=True, limit=200)
            first = sorted(rows, key=lambda row: row.kind != Kind.ASK)[:MAX_PREVIEWS]
            summary.mail = await self._viewer.received(first)
            summary.waiting = await self._executor.store.count_inbox(gid, open_only=True)
        seen_at = self._gateway.operator_seen_at
        if caller.is_operator and connection.ancestors and connection.ancestors[0].tty:
            if 0 < seen_at < self._now() - AWAY_MS:
                operator_gid = self._gateway.settings.me.human
                summary.away_since = seen_at
                summary.meanwhile = _summarise(await self._executor.store.activity_since(seen_at, operator_gid))
            await self.on_call("", caller, connection)
        return summary

    async def notify(self, params: operator.Notify, caller: Caller, _connection: Connection) -> operator.Notified:
        section = self._notifier.section
        if params.test:
            if not caller.is_operator:
                raise CallError(FAILED, "not-a-person", "only the operator can send a test", ASK_OPERATOR)
            if not section.is_on:
                text = "no notification channel is configured"
                hint = "set command, url or bell = true under [notify] in fleettrio.toml, then run `fleettrio restart`"
                raise CallError(FAILED, "no-way", text, hint)
            host = self._gateway.settings.me.host
            await self._notifier.send(Notify(what="test", text=f"fleettrio on {host} can reach you"))
        configured = {"command": bool(section.command), "bell": section.bell, "url": bool(section.url)}
        channels = [
            operator.NotifyChannel(name, self._notifier.problems.get(name, ""))
            for name, is_on in configured.items()
            if is_on
        ]
        return operator.Notified(list(section.on) if channels else [], channels)

    def _now(self) -> WallMs:
        return self._executor.clock.now().wall


def _summarise(activity: ActivitySummary) -> list[str]:
    """Summarise the events in a few lines, always at least one."""
    lines = []
    if activity.sent:
        counts = ", ".join(f"{activity.sent[state]} {state}" for state in _ORDER if activity.sent[state])
        lines.append(f"sent from this host: {counts} (fleettrio inbox --sent --all)")
    if activity.received:
        lines.append(f"{counted(activity.received, 'message')} received (fleettrio inbox --all)")
    if activity.blocked:
        lines.append(f"blocked by a dialog: {', '.join(activity.blocked)} (fleettrio peek AGENT)")
    if activity.unavailable:
        agents = ", ".join(f"{address} ({reason})" for address, reason in activity.unavailable.items())
        lines.append(f"became unavailable: {agents} (fleettrio list shows who still is)")
    if activity.loops:
        lines.append(f"{counted(activity.loops, 'loop')} held (fleettrio doctor)")
    if activity.hosts:
        events = (_HOST_EVENTS.get(event, "{}").format(host) for host, event in activity.hosts.items())
        lines.append("hosts: " + ", ".join(events))
    return lines or ["nothing happened"]
