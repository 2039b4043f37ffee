"""The requests that the page can make. The dashboard offers no other access to the socket."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from fleettrio import schema
from fleettrio.client.connection import CallFailed, Client
from fleettrio.dashboard import agents
from fleettrio.dashboard.downloads import unavailable_files
from fleettrio.dashboard.messages import format_bodies, format_body, read_source
from fleettrio.errors import FAILED
from fleettrio.schema.dead_letters import RetryLetter, ShowLetter
from fleettrio.schema.pauses import Pause

__all__ = ("REQUESTS", "Action")


class Action(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body of a request. `target` is an address or an id, and `key` is an idempotency key."""

    target: str
    text: str = ""
    key: str = ""
    shown: str = ""
    """The id of the turn or permission request that the page displayed."""
    incomplete: bool = False
    """Whether the user has accepted that part of that request is not shown."""


def _send(client: Client, action: Action) -> object:
    return client.call("send", schema.Send(to=[action.target], body=action.text.encode(), key=action.key))


def _reply(client: Client, action: Action) -> object:
    """Reply to a message, and then acknowledge it. The daemon does that only for a message that was fetched."""
    result: schema.SendResult = client.call(
        "reply", schema.Reply(re=action.target, body=action.text.encode(), key=action.key)
    )
    if not any(message.state == "failed" for message in result.messages):
        _acknowledge(client, action.target)
    return result


def _mark_read(client: Client, action: Action) -> object:
    if not _acknowledge(client, action.target):
        text, hint = "the message is paused, already read or being read elsewhere", f"fleettrio show {action.target}"
        raise CallFailed(text, hint=hint, reason="not-queued", exit_code=FAILED)
    return schema.Done()


def _acknowledge(client: Client, msg_id: str) -> bool:
    pulled: schema.Pulled = client.call("pull", schema.Pull(id=msg_id))
    client.call("confirm", schema.Confirm(pulled.cursor))
    return bool(pulled.messages)


def _pause(client: Client, action: Action) -> object:
    return client.call("pause", Pause(target=action.target))


def _resume(client: Client, action: Action) -> object:
    return client.call("resume", Pause(target=action.target))


def _pause_all(client: Client, _action: Action) -> object:
    return client.call("pause", Pause(all=True))


def _resume_all(client: Client, _action: Action) -> object:
    return client.call("resume", Pause(all=True))


def _retry(client: Client, action: Action) -> object:
    return client.call("dlq_retry", RetryLetter(action.target))


def _cancel(client: Client, action: Action) -> object:
    return client.call("cancel", schema.Cancel(action.target))


def _cancel_interrupt(client: Client, action: Action) -> object:
    return client.call("cancel", schema.Cancel(action.target, interrupt=True))


def _approve(client: Client, action: Action) -> object:
    return agents.decide(client, "approve", action.target, action.shown, incomplete=action.incomplete)


def _body(client: Client, action: Action) -> object:
    return {"text": client.call("body", schema.BodyOf(action.target)).text}


def _dead_letter(client: Client, action: Action) -> object:
    shown = client.call("dlq_show", ShowLetter(action.target))
    return {"text": shown.text, "sentence": shown.sentence, "withheld_text": shown.withheld_text}


REQUESTS: dict[str, dict[str, Callable[[Client, Action], object]]] = {
    "GET": {
        "body": _body,
        "bodies": lambda client, action: format_bodies(client, action.target.split()),
        "whole-body": lambda client, action: format_body(client, action.target, fold=False),
        "source": lambda client, action: read_source(client, action.target),
        "files": lambda client, action: unavailable_files(client, action.target),
        "dead-letter": _dead_letter,
    },
    "POST": {
        "send": _send,
        "reply": _reply,
        "mark-read": _mark_read,
        "pause": _pause,
        "resume": _resume,
        "pause-all": _pause_all,
        "resume-all": _resume_all,
        "retry": _retry,
        "cancel": _cancel,
        "cancel-interrupt": _cancel_interrupt,
        "interrupt": lambda client, action: agents.interrupt(client, action.target, action.shown),
        "approve": _approve,
        "deny": lambda client, action: agents.decide(client, "deny", action.target, action.shown),
        "stop": lambda client, action: agents.stop(client, action.target),
    },
}
"""The handler for each HTTP method and name below `/api/`."""
