"""Tools for listing agents, tracing messages and claiming work."""

from typing import Any

from fleettrio.core.model.obstacle import UNAVAILABLE
from fleettrio.daemon.mcp import arguments as args
from fleettrio.daemon.mcp.context import Call, Refusal, ToolResult
from fleettrio.daemon.mcp.formatting import fitting, sent_entries
from fleettrio.daemon.mcp.own_tasks import last_activity, list_tasks, status_line
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.outages import outage_cause
from fleettrio.ids import Gid, MsgId, WallMs
from fleettrio.schema import AgentView, Fleet, HostView, MessageView, Traced
from fleettrio.schema.claims import Claimed
from fleettrio.transports.text.sanitise import one_line

MAX_TRACED = 50
_LABELS = {"waiting": "queued messages", "paused": "paused by"}


async def list_fleet(call: Call, _params: args.ListArgs) -> ToolResult:
    await call.context.refresh_profiles()
    fleet: Fleet = await call.request("list")
    now = call.context.executor.clock.now().wall
    agents = [_agent(view, now) for view in fleet.agents]
    hosts = [_host(view) for view in fleet.hosts]
    data: dict[str, Any] = {"you": f"{call.caller.name}@{fleet.host}", "agents": agents, "hosts": hosts}
    lines = [f"you are {data['you']}", *(_line(entry) for entry in agents), *(_line(entry) for entry in hosts)]
    if contact := fleet.coordination:
        data |= {"coord_id": contact.coord_id, "contact": f"{contact.lead}@{fleet.host}", "leads": contact.others}
        lines.append(f"this fleet's contact is {data['contact']}, with coordId {contact.coord_id}")
        lines.append(f"other fleets' coordIds: {', '.join(contact.others) or 'none'}")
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
    return data


def _line(entry: dict[str, Any]) -> str:
    (_, name), (_, status), *rest = entry.items()
    columns = (
        f"{_LABELS.get(key, key)} {', '.join(value) if isinstance(value, list) else value}" for key, value in rest
    )
    return f"{'host ' if 'host' in entry else ''}{name}: {' · '.join((status, *columns))}"


async def trace(call: Call, params: args.TraceArgs) -> ToolResult:
    if not params.id:
        return await list_tasks(call, params.offset)
    traced: Traced = await call.request("trace", id=params.id, local=False)
    views = _deduplicate(traced.messages)
    is_whole = traced.trace_id.startswith(params.id.lower()) or traced.trace_id.endswith(params.id.lower())
    chosen = views if is_whole else await _with_follow_ups(call, params.id, views)
    messages = fitting(call, await _trace_entries(call, chosen[params.offset :][:MAX_TRACED]))
    data: dict[str, Any] = {"trace": traced.trace_id, "messages": messages}
    steps = []
    if more := len(chosen[(end := params.offset + len(messages)) :]):
        steps.append(f"{more} more: repeat the call with offset={end}.")
    if unrelated := len(views) - len(chosen):
        steps.append(f'{unrelated} more in the same conversation: fleet_trace(id="{traced.trace_id}").')
    if more or unrelated:
        data["more"] = more + unrelated
    if traced.others:
        data["between_others"] = traced.others
        steps.append(f"{traced.others} between other agents are not shown.")
    if traced.silent:
        data["no_word_from"] = traced.silent
        steps.append(f"No response from {', '.join(traced.silent)}.")
    lines = [status_line(f"{entry['id']} {entry['kind']} {entry['from']}", entry) for entry in messages]
    if steps:
        data["next"] = call.interface.qualify(" ".join(steps))
        lines.append(data["next"])
    return ToolResult(data, "\n".join(lines) or "No messages found.")


async def _with_follow_ups(call: Call, given: str, views: list[MessageView]) -> list[MessageView]:
    """Select a message and the replies that descend from it. In `views`, replies follow their originals."""
    inbox, sent = await Lookup(call.context.executor).both(given, Gid(call.caller.gid))
    ids: set[str] = {(inbox or sent)[0].msg_id}
    for view in views:
        if view.re in ids:
            ids.add(view.msg_id)
    return [view for view in views if view.msg_id in ids]


def _deduplicate(views: list[MessageView]) -> list[MessageView]:
    """Keep one view per message and recipient, preferring the sender's view."""
    found: dict[tuple[str, str], MessageView] = {}
    for view in views:
        known = found.get((view.msg_id, view.gid))
        if known is None or (known.direction == "in" and view.direction == "out"):
            found[view.msg_id, view.gid] = view
    return list(found.values())


async def _trace_entries(call: Call, views: list[MessageView]) -> list[dict[str, Any]]:
    keys = [(MsgId(view.msg_id), Gid(view.gid)) for view in views]
    rows = await call.context.executor.store.lookup_sent(keys)
    activity = await last_activity(call, [row for row in rows if row and row.sender == call.caller.gid])
    entries = sent_entries(call, views)
    for key, view, entry in zip(keys, views, entries, strict=True):
        entry |= {"kind": view.kind.lower(), "from": view.sender}
        if view.pool and view.gid:
            entry["pool"] = view.pool
        if key in activity:
            entry["last_activity"] = activity[key]
    return entries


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
