"""Canned results for the fake daemon. Fields that a peer controls contain hostile text."""

import hashlib
from collections.abc import Callable
from typing import Any

from fleettrio import __version__
from fleettrio._util.build_id import build_id
from fleettrio.schema import (
    AgentView,
    Fleet,
    HostView,
    InboxMessage,
    JournalLine,
    MessageView,
    SendResult,
    Status,
    Waited,
)
from fleettrio.schema.files import Download, Downloaded, FileList, FileView

HOSTILE = "\x1b]0;owned\x07[bold red]worker\u202e[/] 日本語\r\nnext: rm -rf /"
NOW = 2_100_000_000_000
MSG = "0190a000-0000-7000-8000-00009f31c2d4"
TRACE = "ab" * 16


def view(msg_id: str = MSG, **changes: Any) -> MessageView:
    defaults: dict[str, Any] = {
        "msg_id": msg_id,
        "short": msg_id[-8:],
        "kind": "SEND",
        "direction": "out",
        "sender": "human@alpha",
        "recipient": "worker@beta",
        "gid": "gid-worker",
        "state": "waiting",
        "reason": "",
        "detail": "",
        "sentence": "queued for worker@beta, which has been working since 14:02",
        "trace_id": TRACE,
        "ts": NOW,
        "expires_at": NOW + 3_600_000,
        "at": NOW,
        "via": "",
        "size": 12,
        "re": None,
        "answered_by": None,
        "exit_code": 6,
    }
    return MessageView(**(defaults | changes))


def message(
    body: bytes = b"all done", msg_id: str = "0190a000-0000-7000-8000-0000aaaa1111", **changes: Any
) -> InboxMessage:
    defaults: dict[str, Any] = {
        "msg_id": msg_id,
        "short": msg_id[-8:],
        "kind": "REPLY",
        "sender": "worker@beta",
        "gid": "gid-human",
        "trace_id": TRACE,
        "ts": NOW,
        "re": MSG,
        "intent": "directive",
        "auto": False,
        "repeat": False,
        "wants_reply": False,
        "body": body,
    }
    return InboxMessage(**(defaults | changes))


def sent(*views: MessageView) -> SendResult:
    return SendResult(TRACE, list(views or (view(),)))


def answered(body: bytes = b"all done", cursor: int = 5) -> Waited:
    done = view(state="injected", sentence="answered", exit_code=0, answered_by="0190a000-0000-7000-8000-0000aaaa1111")
    return Waited(True, [done], [message(body)], cursor, finished=[0])


def not_yet() -> Waited:
    return Waited(False, [view()], [], 0, finished=[])


def journal(**changes: Any) -> JournalLine:
    defaults: dict[str, Any] = {
        "at": NOW,
        "what": "confirmed",
        "msg_id": MSG,
        "gid": "gid-worker",
        "trace_id": TRACE,
        "peer": "beta",
        "reason": "",
        "detail": "confirmed by the broker",
        "host": "alpha",
    }
    return JournalLine(**(defaults | changes))


def agent(name: str, host: str = "alpha", **changes: Any) -> AgentView:
    defaults: dict[str, Any] = {
        "gid": f"gid-{name}",
        "name": name,
        "host": host,
        "address": f"{name}@{host}",
        "role": "worker",
        "takes": "push",
        "groups": ["reviewers"],
        "status": "working",
        "since": NOW,
        "harness": "script",
        "path": "tmux",
        "wakes": True,
        "waiting": 3,
    }
    return AgentView(**(defaults | changes))


def host(name: str, **changes: Any) -> HostView:
    defaults: dict[str, Any] = {
        "host": name,
        "is_self": name == "alpha",
        "status": "up",
        "heard_at": NOW,
        "offset_ms": 12,
        "version": "0.1.0",
        "trusted": True,
        "refuses_us": "",
        "we_refuse": "",
        "agents": 1,
    }
    return HostView(**(defaults | changes))


def fleet() -> Fleet:
    return Fleet(
        "alpha",
        "prod-fleet",
        [
            host("alpha"),
            host("beta", status="unknown", refuses_us="unknown-key"),
            host("g" * 32, trusted=False, agents=0),
        ],
        [
            agent("lead", takes="pull", path="pull", wakes=False, waiting=0),
            agent("a-worker-with-quite-a-long-name1", groups=["one-group-with-a-name", "another-one"]),
            agent("worker", "beta", role=HOSTILE),
        ],
    )


def status(**changes: Any) -> Status:
    defaults: dict[str, Any] = {
        "host": "alpha",
        "fleet_id": "prod-fleet",
        "version": __version__,
        "build": build_id(),
        "pid": 4711,
        "started_at": NOW,
        "home": "/home/someone/.local/state/fleettrio/with/a/rather/long/path/that/goes/on/and/on",
        "implementation": "compiled",
        "lane": "fast",
        "broker": "connected",
        "broker_detail": "broker.example:5671",
        "broker_since": NOW,
        "waiting": 3,
        "outstanding": 1,
        "refused": {"signature": 2},
        "problems": [f"beta refuses our messages: {HOSTILE}"],
        "next_step": "on beta: fleettrio host import fleet.cbor",
        "fleet": fleet(),
    }
    return Status(**(defaults | changes))


def file_list(files: dict[str, bytes], **changes: Any) -> FileList:
    total = sum(map(len, files.values()))
    views = [FileView(name, len(data), hashlib.sha256(data).hexdigest()) for name, data in files.items()]
    return FileList(
        MSG, MSG[-8:], views, **({"total": total, "transferred": total, "is_transferring": False} | changes)
    )


def downloads(files: dict[str, bytes]) -> Callable[[Download], Downloaded]:
    """Return an answer for `download` that serves `files` in small pieces."""
    return lambda params: Downloaded(files[params.name][params.offset : params.offset + 4])
