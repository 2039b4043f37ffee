"""Argument types of the MCP tools. Keep field descriptions short: they use up the model's context.

An argument has the type of the socket field that it becomes, so that an error about a limit names the argument.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta, field

from fleettrio.limits import MAX_POLL_S
from fleettrio.schema.base import Line, Path

_WAIT_S = int(MAX_POLL_S)
MAXIMA = {"wait_s": MAX_POLL_S, "timeout_s": 3600.0, "limit": 200, "count": 20}
"""Larger values are clamped. Descriptions repeat limits and defaults, because Codex strips them from schemas."""

WaitS = Annotated[float, Meta(ge=0, description=f"default and max {_WAIT_S}")]
Limit = Annotated[int, Meta(ge=1, description="default 20, max 200")]
When = Annotated[
    Literal["idle", "turn", "now"], Meta(description="deliver when idle (default), at the end of the turn, or mid-turn")
]
ExpiresS = Annotated[float, Meta(ge=0, description="drop if undelivered by then")]
Attach = Annotated[list[str], Meta(description="files to send, below your working directory")]
AttachGit = Annotated[bool, Meta(description="send your commits and uncommitted changes")]
Base = Annotated[str, Meta(description="for attach_git: a commit that they have")]
Text = str


class _Args(msgspec.Struct, forbid_unknown_fields=True):
    """Arguments of a tool."""


class SendArgs(_Args, kw_only=True):
    """Arguments of `fleet_send`."""

    to: Annotated[Line | list[Line], Meta(description="name, name@host, role:x, group:x, or a list")] = ""
    text: Text = ""
    texts: Annotated[list[str], Meta(max_length=50, description="instead of text: a batch of up to 50 tasks")] = []
    any: Annotated[bool, Meta(description="deliver only to the first free agent of `to`")] = False
    attempts: Annotated[int, Meta(description="with any, if safe to repeat")] = 0
    fresh: Annotated[bool, Meta(description="start a new conversation")] = False
    wait: Annotated[Literal["no", "answer", "delivered"], Meta(description="default no")] = "no"
    wait_s: WaitS = _WAIT_S
    when: When = "idle"
    expires_s: ExpiresS = 0
    wants_reply: Annotated[bool, Meta(description="default true")] = True
    claim: Annotated[Path, Meta(description="work key: deliver only to the recipient that claims it")] = ""
    paths: Annotated[list[Path], Meta(description="relevant files; the recipient is told if they changed")] = []
    supersedes: Annotated[Line, Meta(description="id of a message to replace")] = ""
    remind_s: Annotated[float, Meta(ge=0, description="remind me if unanswered by then")] = 0
    queue: Annotated[bool, Meta(description="if offline, send later")] = False
    key: Annotated[Line, Meta(description="makes a retried call safe")] = ""
    rerun_failed: Annotated[bool, Meta(description="same key: resend what failed")] = False
    coord: Annotated[Line, Meta(description="instead of `to`: coordId of another fleet's contact")] = ""
    attach: Attach = []
    attach_git: AttachGit = False
    base: Base = ""


class PollArgs(_Args):
    """Arguments of `fleet_poll`."""

    sender: Line = field(default="", name="from")
    re: Annotated[list[Line], Meta(description="wait for replies to these ids")] = []
    all: Annotated[bool, Meta(description="with re: collect all replies, not just the first")] = False
    wait_s: WaitS = _WAIT_S
    limit: Limit = 20
    cursor: Annotated[int, Meta(ge=0, description="omit, unless a result after this cursor was lost")] = 0


class ReplyArgs(_Args):
    """Arguments of `fleet_reply`."""

    id: Annotated[Line, Meta(description="message id, or @last")]
    text: Text
    failed: Annotated[bool, Meta(description="the task could not be done")] = False
    attach: Attach = []
    attach_git: AttachGit = False
    base: Base = ""


class CancelArgs(_Args):
    """Arguments of `fleet_cancel`."""

    id: Line
    interrupt: Annotated[bool, Meta(description="if it was delivered, stop the work on it")] = False


class FilesArgs(_Args):
    """Arguments of `fleet_files`."""

    id: Line


class ReadArgs(_Args):
    """Arguments of `fleet_read`."""

    id: Line = ""
    offset: Annotated[int, Meta(ge=0, description="from the 'cut' line")] = 0
    escaped: Annotated[bool, Meta(description="exact bytes of an altered message")] = False
    search: Annotated[str, Meta(description="history: words to find")] = ""
    agent: Annotated[Line, Meta(description="history: only with this agent")] = ""
    trace: Annotated[Line, Meta(description="history: only the conversation of this id")] = ""
    before: Annotated[int, Meta(ge=0)] = 0


class AskArgs(_Args):
    """Arguments of `fleet_ask`."""

    to: Line
    text: Text
    wait_s: WaitS = _WAIT_S
    timeout_s: Annotated[float, Meta(gt=0, description="seconds it stays open; default 600, max 3600")] = 600


class AnswerArgs(_Args):
    """Arguments of `fleet_answer`."""

    id: Line
    text: Text


class ListArgs(_Args):
    """Arguments of `fleet_list`."""


class TraceArgs(_Args):
    """Arguments of `fleet_trace`."""

    id: Annotated[Line, Meta(description="message or trace id, or @last")] = ""
    offset: Annotated[int, Meta(ge=0)] = 0


class SpawnArgs(_Args):
    """Arguments of `fleet_spawn`."""

    profile: Line
    host: Annotated[Line, Meta(description="default: this host")] = ""
    name: Line = ""
    count: Annotated[int, Meta(ge=0, description="max 20")] = 0
    cwd: Annotated[Path, Meta(description="absolute path on that host")] = ""
    worktree: Annotated[bool, Meta(description="its own git worktree and branch")] = False
    from_here: Annotated[bool, Meta(description="a worktree with your current files")] = False
    groups: list[Line] = []
    brief: Annotated[str, Meta(description="its first task")] = ""
    wait_s: WaitS = _WAIT_S


class StopArgs(_Args):
    """Arguments of `fleet_stop`."""

    target: Annotated[Line, Meta(description="name, name@host, group:x or spawn id")]
    reason: Line = ""
    wait_s: WaitS = _WAIT_S


class FetchArgs(_Args):
    """Arguments of `fleet_fetch`."""

    agents: Annotated[Line | list[Line], Meta(description="name@host or group:x")]


class BroadcastArgs(_Args):
    """Arguments of `fleet_broadcast`."""

    text: Text
    group: Annotated[Line, Meta(description="default all")] = "all"
    when: When = "idle"
    expires_s: ExpiresS = 0
    wants_reply: bool = False


class ClaimArgs(_Args):
    """Arguments of `claim`."""

    key: Annotated[Path, Meta(description="work item, e.g. issue-149 or host:issue-149")]
    release: bool = False
    lapsed: Annotated[bool, Meta(description="take over from a holder offline for 10 minutes")] = False
