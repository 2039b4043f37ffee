"""Tools for spawning agents, fetching their work and stopping them."""

from typing import Any

import msgspec

from fleettrio._util.phrases import name_list
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.daemon.mcp import arguments as args
from fleettrio.daemon.mcp.context import Call, Refusal, ToolResult
from fleettrio.daemon.mcp.formatting import all_failed, report
from fleettrio.daemon.mcp.waiting import wait_for
from fleettrio.git.projects.fetching import describe_fetched, fetch_failed
from fleettrio.ids import short_id
from fleettrio.integrations.mcp_files import Job
from fleettrio.schema import ControlResult, Spawn
from fleettrio.schema.keys import StrandedTasks
from fleettrio.schema.teams import Members

_AFTER_SKIPPING = (
    "If a member has open tasks, wait for them with fleet_poll and stop the group again, "
    "or abandon them by calling fleet_stop with its name."
)


async def spawn(call: Call, params: args.SpawnArgs) -> ToolResult:
    fields: dict[str, Any] = {"profile": params.profile, "host": params.host, "cwd": params.cwd}
    notes: list[str] = []
    if params.from_here:
        sent = await call.run_job(call, Job(cwd=call.cwd, project=Spawn(**fields)))
        fields["start"], notes = msgspec.to_builtins(sent.start), sent.notes
    results: list[ToolResult] = []
    for number in range(1, max(1, params.count) + 1):  # in turn: simultaneous starts can invalidate a shared login
        name = f"{params.name}-{number}" if params.name and params.count > 1 else params.name
        try:
            results.append(await _spawn_one(call, params, name, fields))
        except Refusal as refusal:
            if not results:
                raise
            results.append(refusal.to_result(call.interface))
        if results[-1].is_error:
            break
    if params.count > len(results):
        notes.append(f"The remaining {params.count - len(results)} of {params.count} were not started.")
    if not results[0].is_error:
        fetch = "bring the work here with fleet_fetch, then " if params.from_here or params.worktree else ""
        notes.append(call.interface.qualify(f"Give tasks with fleet_send. Afterwards, {fetch}call fleet_stop."))
    data = {"agents": [result.data for result in results]} if params.count > 1 else results[0].data
    text = "\n".join([*(result.text for result in results), *notes])
    return ToolResult({**data, **({"notes": notes} if notes else {})}, text, is_error=results[-1].is_error)


async def _spawn_one(call: Call, params: args.SpawnArgs, name: str, fields: dict[str, Any]) -> ToolResult:
    ordered: ControlResult = await call.request(
        "spawn",
        name=name,
        worktree=params.worktree,
        groups=params.groups,
        brief=params.brief.encode() if params.brief else None,
        **fields,
    )
    result = await _await_outcome(call, ordered, params.wait_s)
    if result.is_error or not ordered.brief:
        return result
    brief = ordered.brief[-8:]
    return ToolResult({**result.data, "brief": brief}, f"{result.text}\nIts first message has id={brief}")


async def fetch(call: Call, params: args.FetchArgs) -> ToolResult:
    agents = [params.agents] if isinstance(params.agents, str) else params.agents
    if not agents:
        raise Refusal("usage", "no agent was named", "pass a name or group:NAME as agents")
    results = (await call.run_job(call, Job(cwd=call.cwd, fetch=agents))).fetched
    text = "\n".join(line for result in results for line in describe_fetched(result))
    return ToolResult({"agents": msgspec.to_builtins(results)}, text, is_error=fetch_failed(results))


async def stop(call: Call, params: args.StopArgs) -> ToolResult:
    queued = (await call.request("stranded", agents=[params.target])).queued
    if not params.target.startswith("group:"):
        ordered: ControlResult = await call.request("stop", target=params.target, reason=params.reason)
        result = await _await_outcome(call, ordered, params.wait_s)
        return result if result.is_error else _with_queued(call, result, queued, {ordered.gid})
    team: Members = await call.request("team", addresses=[params.target])
    fields = {"reason": params.reason, "as_member": True, **({"project": team.project} if team.project else {})}
    results: dict[str, ToolResult] = {}
    for member in team.members:
        try:
            ordered = await call.request("stop", target=f"{member.gid}@{member.host}", **fields)
            results[member.address] = await _await_outcome(call, ordered, params.wait_s)
        except Refusal as refusal:
            results[member.address] = refusal.to_result(call.interface)
    combined = ToolResult(
        {"agents": {address: result.data for address, result in results.items()}},
        "\n".join(f"{address}: {result.text}" for address, result in results.items()),
        is_error=any(result.is_error for result in results.values()),
    )
    if combined.is_error:
        step = call.interface.qualify(_AFTER_SKIPPING)
        combined = ToolResult({**combined.data, "next": step}, f"{combined.text}\n{step}", is_error=True)
    return _with_queued(
        call, combined, queued, {each.gid for each in team.members if not results[each.address].is_error}
    )


def _with_queued(call: Call, result: ToolResult, queued: list[StrandedTasks], stopped: set[str]) -> ToolResult:
    """Add the pool tasks whose members have all been stopped. Some of `queued` may have run in the meantime."""
    rows = call.context.executor.gateway.outbox.tasks.values()
    pending = {short_id(row.msg_id) for row in rows if outcome_of(row) is Outcome.PENDING}
    ids = [short for tasks in queued if stopped.issuperset(tasks.members) for short in tasks.ids if short in pending]
    if not ids:
        return result
    text = f"{result.text}\nStill queued, with no member left: {name_list(ids)}. fleet_cancel abandons a task."
    return ToolResult({**result.data, "queued": ids}, text, is_error=result.is_error)


async def _await_outcome(call: Call, ordered: ControlResult, wait_s: float) -> ToolResult:
    """Wait for the outcome of a spawn or stop. An agent that stops itself loses its identity, so it cannot wait."""
    if not wait_s or all_failed([ordered.message]) or ordered.gid == ordered.message.sender_gid:
        return report(call, [ordered.message])
    return await wait_for(call, [ordered.message.msg_id], "delivered", wait_s)
