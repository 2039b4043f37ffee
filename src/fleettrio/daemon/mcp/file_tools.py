"""The `fleet_files` tool, and the attachments of `fleet_send` and `fleet_reply`."""

from typing import Any

from fleettrio.daemon.mcp import arguments as args
from fleettrio.daemon.mcp.context import Call, Refusal, ToolResult
from fleettrio.integrations.mcp_files import Job
from fleettrio.schema.files import FileList


async def upload(call: Call, params: args.SendArgs | args.ReplyArgs, to: list[str]) -> tuple[dict[str, Any], list[str]]:
    """Upload a call's attachments. Return the parameters to add to its `send` or `reply`, and notes for the caller."""
    if not (params.attach or params.attach_git):
        return {}, []
    job = Job(cwd=call.cwd, paths=params.attach, git=params.attach_git, base=params.base, to=to)
    outcome = await call.run_job(call, job)
    return {"files": outcome.files}, outcome.notes


async def save(call: Call, params: args.FilesArgs) -> ToolResult:
    listed: FileList = await call.request("files", id=params.id)
    if not listed.files:
        raise Refusal("no-files", f"message {listed.short} has no attachments", "use the id from the message's frame")
    outcome = await call.run_job(call, Job(save=listed))
    data = {"id": listed.short, "paths": outcome.paths, **({"git": outcome.notes} if outcome.notes else {})}
    return ToolResult(data, "\n".join(("saved:", *outcome.paths, *outcome.notes)))
