"""The `attention` and `dismiss` methods, and the task that passes the list to the core for notifications."""

import contextlib
from collections.abc import Container

import trio

from fleettrio.core.fleet.inactive import INACTIVE
from fleettrio.core.notify.attention import AttentionListed, Listed
from fleettrio.core.notify.rights import NEW_RIGHTS
from fleettrio.daemon.methods.attention.agent_state import agent_state
from fleettrio.daemon.methods.attention.items import KINDS, LocalItems, rank
from fleettrio.daemon.methods.attention.managed import LIMIT_S, ManagedHosts
from fleettrio.daemon.methods.attention.report import Reports
from fleettrio.daemon.methods.attention.runs import RunAlerts, needs_operator
from fleettrio.daemon.methods.attention.wording import worded
from fleettrio.daemon.notify import Notifier
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import StoreError
from fleettrio.ids import HostId
from fleettrio.schema.attention import (
    AgentState,
    Attention,
    AttentionItem,
    Dismiss,
    Dismissed,
    ShowAgentState,
    ShowAttention,
)

OVERVIEW_S = 0.8
"""How long the list waits for other hosts."""
POLL_S, IDLE_POLL_S = 5.0, 30.0


class AttentionMethods:
    """The handlers of this package."""

    def __init__(self, executor: Executor, managed: ManagedHosts, notifier: Notifier, local: LocalItems) -> None:
        self._executor = executor
        self._here = executor.gateway.settings.me.host
        self._managed = managed
        self._local = local
        self._run_alerts = RunAlerts(executor, notifier)

    def methods(self) -> dict[str, Handler]:
        return {
            "attention": operator_only(self.attention, "see what needs the operator"),
            "dismiss": operator_only(self.dismiss, "dismiss an item"),
            "report": operator_only(Reports(self._executor, self._managed).report, "see the tasks of all agents"),
            "on_host": operator_only(self._managed.on_host, "act on another host"),
            "agent_state": self.agent_state,
        }

    async def attention(self, params: ShowAttention, _caller: Caller, _connection: Connection) -> Attention:
        found = await self._gather([] if params.local else self._managed.hosts(), OVERVIEW_S)
        if any(item.kind == "unreached" for item in found.items):
            dismissed = await self._executor.store.dismissed()
            found.items = [item for item in found.items if not self._absence(item).items() & dismissed.items()]
        return found

    async def agent_state(self, params: ShowAgentState, _caller: Caller, _connection: Connection) -> AgentState:
        return agent_state(params.agent, self._executor.gateway, self._executor.clock.now().wall)

    async def dismiss(self, params: Dismiss, _caller: Caller, _connection: Connection) -> Dismissed:
        if params.local:
            return Dismissed(*await self._local.dismiss([each.removesuffix(f"@{self._here}") for each in params.ids]))
        absences = await self._dismiss_absences(params.ids)
        names: dict[HostId, list[str]] = {}
        for given in params.ids:
            if given in absences:
                continue
            name, _, host = given.partition("@")
            is_everywhere = not host and name in ("all", *KINDS)
            for each in (HostId(host) or self._here, *(self._managed.hosts() if is_everywhere else ())):
                names.setdefault(each, []).append(name)
        count, unknown = await self._local.dismiss(names.pop(self._here, []))
        requests = {host: Dismiss(ids, local=True) for host, ids in names.items()}
        results, unreached = await self._managed.ask(requests, "dismiss", Dismissed, LIMIT_S)
        unknown += [f"{name}@{host}" for host, result in results.items() for name in result.unknown]
        count += sum(absences.values()) + sum(result.count for result in results.values())
        return Dismissed(count, unknown, unreached)

    async def _dismiss_absences(self, names: list[str]) -> dict[str, int]:
        """Dismiss the `unreached` items that are named by id or kind. Return their number for each such name."""
        counts = {name: 0 for name in names if name == "unreached"}
        if any(name.startswith("unreached") for name in names):
            for item in (await self._gather(self._managed.hosts(), OVERVIEW_S)).items:
                name = item.id if item.id in names else item.kind
                if name in names and (absence := self._absence(item)):
                    await self._executor.store.dismiss(absence, self._executor.clock.now().wall)
                    counts[name] = counts.get(name, 0) + 1
        return counts

    def _absence(self, item: AttentionItem) -> dict[str, int]:
        """Return the dismissal that hides an `unreached` item until its reason changes or its host has been back."""
        if item.kind != "unreached" or item.reason == "host-silent":
            return {}
        roster = self._executor.gateway.roster
        peer = roster.peers.get(HostId(item.host))
        is_away = item.reason == "offline" and item.host not in roster.bridged
        return {f"{item.id} {item.reason}": peer.heard_at if peer and is_away else 0}

    async def watch(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Pass the list to the core at intervals, for as long as it can lead to a notification."""
        task_status.started()
        gateway = self._executor.gateway
        while True:
            await trio.sleep(min(POLL_S if self._managed.hosts() else IDLE_POLL_S, gateway.settings.notify_interval_s))
            with isolated("attention"), contextlib.suppress(StoreError):
                hosts = self._managed.hosts()
                deferred = gateway.components.alerts.limit.deferred
                if hosts or deferred or any(map(needs_operator, await self._local.runs())):
                    began = self._executor.clock.now().mono
                    items = (await self._gather(hosts, LIMIT_S)).items
                    answered = frozenset(hosts).difference(item.host for item in items if item.kind == "unreached")
                    await self._executor.handle(AttentionListed(tuple(map(_listed, items)), answered, began))
                    await self._run_alerts.notify(items)

    async def _gather(self, hosts: list[HostId], limit_s: float) -> Attention:
        requests = dict.fromkeys(hosts, ShowAttention(local=True))
        results, items = await self._managed.ask(requests, "attention", Attention, limit_s)
        results[self._here] = await self._local.listed()
        items += [worded(item, host, self._here) for host, result in results.items() for item in result.items]
        if self._executor.gateway.settings.is_owner:  # this operator gave those rights
            items = [item for item in items if item.host == self._here or not _is_rights_notice(item)]
        items = sorted((item for item in items if not _is_listed_twice(item, results)), key=rank)
        runs = [worded(item, host, self._here) for host, result in results.items() for item in result.runs]
        return Attention(items, sorted(runs, key=rank), [*hosts])


def _is_listed_twice(item: AttentionItem, hosts: Container[str]) -> bool:
    """Return whether a sender's host lists an inactive agent whose own host is among those that have answered."""
    agent_host = item.agent.partition("@")[2]
    return item.kind == INACTIVE and agent_host != item.host and agent_host in hosts


def _is_rights_notice(item: AttentionItem) -> bool:
    return item.kind == "message" and item.agent == f"gateway@{item.host}" and item.preview.startswith(NEW_RIGHTS)


def _cause(item: AttentionItem) -> str:
    if item.kind == "held":
        return item.trace_id
    return item.msg_id if item.msg_id and item.kind != "stalled" else f"{item.kind} {item.agent}"


def _listed(item: AttentionItem) -> Listed:
    return Listed(
        id=item.id,
        since=item.since,
        kind=item.kind,
        host=HostId(item.host),
        agent=item.agent,
        reason=item.reason,
        cause=_cause(item),
        text=f"{item.text}: {item.command}",
    )
