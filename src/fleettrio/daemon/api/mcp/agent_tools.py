"""Tools for listing agents, tracing messages and claiming work."""

from __future__ import annotations

from typing import Any

from fleettrio.core.model.obstacle import UNAVAILABLE
from fleettrio.daemon.api.mcp import arguments as args
from fleettrio.daemon.api.mcp.context import Call, Refusal, ToolResult
from fleettrio.daemon.api.mcp.formatting import sent_entries
from fleettrio.daemon.api.views.outages import outage_cause
from fleettrio.ids import WallMs
from fleettrio.schema import AgentView, Fleet, HostView, MessageView, Traced
from fleettrio.schema.claims import Claimed
from fleettrio.schema.fleet import CANNOT_DECRYPT
from fleettrio.transports.text.sanitise import one_line

__all__ = ("claim", "list_fleet", "trace")

MAX_TRACED = 50


async def list_fleet(call: Call, _params: args.ListArgs) -> ToolResult:
    fleet: Fleet = await call.request("list")
    now = call.context.executor.clock.now().wall
    agents = [_agent(view, now) for view in fleet.agents]
    hosts = [_host(view) for view in fleet.hosts]
    data: dict[str, Any] = {"you": f"{call.caller.name}@{fleet.host}", "agents": agents, "hosts": hosts}
    if fleet.coordination is not None:
        data["leads"] = fleet.coordination.others
    lines = [f"you are {data['you']}", *(_line(entry) for entry in agents), *(_line(entry) for entry in hosts)]
    return ToolResult(data, "\n".join(lines))


def _agent(view: AgentView, now: WallMs) -> dict[str, Any]:
    data: dict[str, Any] = {"name": view.address, "status": view.status}
    if view.unavailable:
        data[UNAVAILABLE] = outage_cause(view.unavailable, now)
    more = {"role": view.role, "groups": view.groups, "waiting": view.waiting, "paused": view.paused}
    return {**data, **{key: value for key, value in more.items() if value}}


def _host(view: HostView) -> dict[str, Any]:
    data: dict[str, Any] = {"host": view.host, "status": view.status}
    if view.profiles:
        data["profiles"] = view.profiles
    if view.encryption in CANNOT_DECRYPT:
        data["encryption"] = view.encryption
    return data


def _line(entry: dict[str, Any]) -> str:
    first, *rest = (f"{key} {value}" if key in ("encryption", UNAVAILABLE) else value for key, value in entry.items())
    columns = (", ".join(str(item) for item in value) if isinstance(value, list) else str(value) for value in rest)
    return f"{first}: {' · '.join(columns)}"


async def trace(call: Call, params: args.TraceArgs) -> ToolResult:
    traced: Traced = await call.request("trace", id=params.id, local=False)
    messages = [_trace_entry(call, view) for view in _deduplicate(traced.messages)][:MAX_TRACED]
    data: dict[str, Any] = {"trace": traced.trace_id, "messages": messages}
    if traced.others:
        data["between_others"] = traced.others
    if traced.silent:
        data["no_word_from"] = traced.silent
    lines = [f"{m['id']} {m['kind']} {m['from']} to {m['to']}: {m['says']}" for m in messages]
    return ToolResult(data, "\n".join(lines) or "No messages found.")


def _deduplicate(views: list[MessageView]) -> list[MessageView]:
    """Keep one view per message and recipient, preferring the sender's view."""
    found: dict[tuple[str, str], MessageView] = {}
    for view in views:
        known = found.get((view.msg_id, view.gid))
        if known is None or (known.direction == "in" and view.direction == "out"):
            found[view.msg_id, view.gid] = view
    return list(found.values())


def _trace_entry(call: Call, view: MessageView) -> dict[str, Any]:
    (sent,) = sent_entries(call, [view])
    return {"id": view.short, "kind": view.kind.lower(), "from": view.sender, **sent}


async def claim(call: Call, params: args.ClaimArgs) -> ToolResult:
    if params.release and params.lapsed:
        raise Refusal("usage", "release and lapsed cannot be combined", "claim first, release when you are done")
    if params.release:
        done = await call.request("release", key=params.key)
        return ToolResult({"key": params.key, "released": True}, one_line(done.detail, 400))
    held: Claimed = await call.request("claim", key=params.key, lapsed=params.lapsed)
    data = {"key": held.key, "yours": held.granted, "holder": held.holder, "fence": held.fence, "host": held.arbiter}
    if held.granted:
        return ToolResult(data, f"{held.key} is yours (fence {held.fence}, decided by {held.arbiter})")
    more = ", who has been offline for 10 minutes: lapsed=true takes it over" if held.lapsed else ""
    return ToolResult({**data, "lapsed": held.lapsed}, f"{held.key} is held by {held.holder}{more}", is_error=True)
