"""Refuse a value that is past a limit of the schema, in the command's own terms and before anything is sent.

The limits are read from the fields that the values become. The daemon enforces them, but knows only those fields.
"""

import functools
import re
from collections.abc import Mapping
from typing import Any

import click
lazy import msgspec.inspect

from fleettrio.cli.common.body import split_recipients
lazy from fleettrio.schema import METHODS
lazy from fleettrio.schema.runs import ExtraOptions, RunOptions, RunRequest

_NEW_AGENT = {"name": "Attach.name", "role": "Attach.role", "groups": "Attach.groups"}
"""Applies to every command that has `--role`: `attach`, `acp` and the command of each harness."""

FIELDS: Mapping[str, Mapping[str, str]] = {
    "answer": {"message_id": "Answer.id"},
    "approve": {"agent": "Decide.agent", "request": "Decide.request"},
    "ask": {"to": "Ask.to"},
    "attach": {
        "harness": "Attach.harness",
        "herdr": "Attach.target",
        "pane": "Attach.pane",
        "pid": "Attach.pid",
        "target": "Attach.target",
        "transport": "Attach.transport",
    },
    "broadcast": {"group": "Broadcast.group", "key": "Broadcast.key"},
    "cancel": {"message_id": "Cancel.id", "key": "CancelKey.key"},
    "claim": {"key": "Claim.key"},
    "deny": {"agent": "Decide.agent", "request": "Decide.request"},
    "detach": {"name": "Detach.name"},
    "dlq drop": {"message_id": "DropLetters.id"},
    "dlq retry": {"message_id": "RetryLetter.id"},
    "dlq show": {"message_id": "ShowLetter.id"},
    "erase": {"message_id": "Erase.id"},
    "fetch": {"agents": "PackWork.agent"},
    "files": {"message_id": "FilesOf.id"},
    "history": {"agent": "History.agent", "search": "History.search", "trace": "History.trace"},
    "host forget": {"host_id": "ForgetHost.host"},
    "inbox": {"sender": "Pull.sender", "host": "OnHost.host"},
    "interrupt": {"agent": "Interrupt.agent", "turn": "Interrupt.turn"},
    "pause": {"target": "Pause.target"},
    "peek": {"agent": "Peek.agent"},
    "ping": {"target": "Ping.target"},
    "regions route": {"host": "ShowRoute.host", "relay": "ShowRoute.relay"},
    "relaunch": {"names": "RelaunchOn.name", "accept": "RelaunchOn.accept"},
    "release": {"key": "Release.key"},
    "reply": {"message_id": "Reply.re", "key": "Reply.key"},
    "resume": {"target": "Pause.target"},
    "review": {"again": "ChangeTask.text", "name": "ShowRun.run", "onto": "UpdateRun.branch"},
    "run": {
        "allow": "ExtraOptions.allow",
        "check": "RunOptions.check",
        "cwd": "RunRequest.cwd",
        "host": "PrepareRun.host",
        "models": "ExtraOptions.models",
        "profiles": "PrepareRun.profiles",
        "read": "ExtraOptions.read",
        "setup": "RunOptions.setup",
        "teardown": "ExtraOptions.teardown",
        "verifier": "ExtraOptions.verifier",
        "write": "ExtraOptions.write",
    },
    "send": {
        "arguments": "Send.to",
        "claim": "Send.claim",
        "coord": "Coord.coord_id",
        "key": "Send.key",
        "paths": "Send.paths",
        "retry": "Retry.id",
        "supersedes": "Send.supersedes",
    },
    "show": {"message_id": "Show.id"},
    "spawn": {"cwd": "Spawn.cwd", "groups": "Spawn.groups", "name": "Spawn.name", "profile": "Spawn.profile"},
    "status": {"dismiss": "Dismiss.ids"},
    "stop": {"targets": "Stop.target", "reason": "Stop.reason"},
    "token create": {"name": "Token.name"},
    "trace": {"trace_id": "Trace.id"},
    "wait": {"ids": "Show.id", "agent": "ShowAgentState.agent"},
}
"""For each command, the field whose limits apply to each parameter."""


def check_limits(ctx: click.Context) -> None:
    """Raise `click.UsageError` if a parameter of a parsed command is past its limit."""
    command = ctx.command_path.removeprefix("fleettrio ")
    fields = {**(_NEW_AGENT if "role" in ctx.params else {}), **FIELDS.get(command, {})}
    values = (ctx.params | {"arguments": _recipients(ctx.params)}) if command == "send" else ctx.params

    for param in ctx.command.params:
        is_given = param.name in fields and values[param.name]
        if is_given and (excess := _excess(values[param.name], type_of(fields[param.name]))):
            label = max(param.opts, key=len) if isinstance(param, click.Option) else _first_word(param, ctx)
            raise click.UsageError(f"{label} {excess}", ctx)


def _recipients(params: Mapping[str, Any]) -> list[str]:
    """Return the recipients among the arguments of `send`."""
    is_only_body = params["retry"] or params["coord"]
    if is_only_body or not params["arguments"]:
        return []
    has_file = params["file"] is not None or params["each"] is not None
    return split_recipients(params["arguments"], has_file=has_file)[0]


def _first_word(argument: click.Parameter, ctx: click.Context) -> str:
    """Return an argument's name as the usage line has it, such as NAME for `[NAME[@HOST]]...`."""
    return str(re.findall(r"[\w|]+", argument.make_metavar(ctx))[0])


def type_of(field: str) -> msgspec.inspect.Type:
    """Return the type of a field such as `Send.key`, without the alternative of having no value."""
    request, name = field.split(".")
    annotation = next(each.type for each in msgspec.structs.fields(_requests()[request]) if each.name == name)
    kind = msgspec.inspect.type_info(annotation)
    return kind.types[0] if isinstance(kind, msgspec.inspect.UnionType) else kind


@functools.cache
def _requests() -> dict[str, type[msgspec.Struct]]:
    kinds: list[type[msgspec.Struct]] = [RunRequest, RunOptions, ExtraOptions]
    kinds += (params for params, _ in METHODS.values())
    return {kind.__name__: kind for kind in kinds}


def _excess(value: Any, kind: msgspec.inspect.Type) -> str:
    """Say how `value` exceeds the limits of its type, or return "" if it does not."""
    match value, kind:
        case str(), msgspec.inspect.StrType(max_length=int(limit)) if len(value) > limit:
            return f"has {len(value):,} characters, but the limit is {limit:,}"
        case int(), msgspec.inspect.IntType(le=int(limit)) if value > limit:
            return f"is {value:,}, but the limit is {limit:,}"
        case [*_], msgspec.inspect.ListType(max_length=int(limit)) if len(value) > limit:
            return f"has {len(value):,} values, but the limit is {limit:,}"
        case [*_], msgspec.inspect.ListType():
            parts = [(item, kind.item_type) for item in value]
        case [*_], _:  # each value goes into a request of its own
            parts = [(item, kind) for item in value]
        case dict(), msgspec.inspect.DictType():
            parts = [(key, kind.key_type) for key in value] + [(item, kind.value_type) for item in value.values()]
        case _:
            parts = []
    return next((excess for part in parts if (excess := _excess(*part))), "")
