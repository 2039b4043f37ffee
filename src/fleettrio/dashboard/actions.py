"""The requests that the page can make. The dashboard offers no other access to the socket."""

from collections.abc import Callable

import msgspec

from fleettrio import schema
from fleettrio.client.connection import CallFailed, Client
from fleettrio.dashboard import agents
from fleettrio.dashboard.downloads import unavailable_files
from fleettrio.dashboard.managed import Call, locate
from fleettrio.dashboard.messages import format_bodies, format_body, read_source
from fleettrio.dashboard.resending import read_task, resend
from fleettrio.dashboard.runs import change_task, read_diff, stop_run
from fleettrio.errors import FAILED
from fleettrio.schema.asks import Answer
from fleettrio.schema.attention import Dismiss, Dismissed
from fleettrio.schema.dead_letters import RetryLetter, ShowLetter
from fleettrio.schema.files import Attachments, FilesOf
from fleettrio.schema.pauses import Pause
from fleettrio.schema.regions import ShowRegions


class Action(msgspec.Struct, forbid_unknown_fields=True):
    """The JSON body of a request. `target` is an address or an id, and `key` is an idempotency key."""

    target: str
    text: str = ""
    key: str = ""
    shown: str = ""
    """The id of the turn, permission request or attention item that the page displayed."""
    incomplete: bool = False
    """Whether the user has accepted that part of that request is not shown."""
    to: str = ""
    """The recipient of a task that is resent."""
    files: Attachments | msgspec.UnsetType = msgspec.UNSET
    spawn: schema.Spawn | None = None

    def unused_selector(self, request: str) -> str:
        """Name a field that selects a recipient or a target, and that `request` would ignore."""
        if self.to and request != "resend":
            return "to"
        if self.target and request in ("pause-all", "resume-all", "spawn"):
            return "target"
        return ""


def _send(client: Client, action: Action) -> object:
    request = schema.Send(to=[action.target], body=action.text.encode(), key=action.key, files=action.files)
    return client.call("send", request)


def _reply(client: Client, action: Action) -> object:
    """Reply to a message, and then acknowledge it. The daemon does that only for a message that was fetched."""
    call, msg_id = locate(client, action.target)
    result: schema.SendResult = call(
        "reply", schema.Reply(re=msg_id, body=action.text.encode(), key=action.key, files=action.files)
    )
    if not any(message.state == "failed" for message in result.messages):
        _acknowledge(call, msg_id)
    return result


def _answer(client: Client, action: Action) -> object:
    call, msg_id = locate(client, action.target)
    return call("answer", Answer(msg_id, action.text.encode(), action.key))


def _mark_read(client: Client, action: Action) -> object:
    if not _acknowledge(*locate(client, action.target)):
        text, hint = "the message is paused, already read or being read elsewhere", f"fleettrio show {action.target}"
        raise CallFailed(text, hint=hint, reason="not-queued", exit_code=FAILED)
    return schema.Done()


def _acknowledge(call: Call, msg_id: str) -> bool:
    pulled: schema.Pulled = call("pull", schema.Pull(id=msg_id))
    call("confirm", schema.Confirm(pulled.cursor))
    return bool(pulled.messages)


def _dismiss(client: Client, action: Action) -> object:
    result: Dismissed = client.call("dismiss", Dismiss(action.target.split()))
    if result.unreached:
        text = f"{', '.join(item.host for item in result.unreached)} did not answer, so items may remain"
        raise CallFailed(text, hint=result.unreached[0].command, reason="unreached", exit_code=FAILED)
    return result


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
    call, msg_id = locate(client, action.target)
    return {"text": call("body", schema.BodyOf(msg_id)).text, "files": call("files", FilesOf(msg_id)).files}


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
        "task": lambda client, action: read_task(client, action.target),
        "run-diff": lambda client, action: read_diff(client, action.target),
        "drop-preview": lambda client, action: change_task(client, action.target, "drop", dry_run=True),
        "control": lambda client, action: agents.await_control(client, action.target),
        "regions": lambda client, _action: client.call("regions", ShowRegions()),
    },
    "POST": {
        "send": _send,
        "reply": _reply,
        "answer": _answer,
        "resend": lambda client, action: resend(client, action.target, action.to, action.key, action.shown),
        "mark-read": _mark_read,
        "dismiss": _dismiss,
        "spawn": lambda client, action: agents.spawn(client, action.spawn),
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
        "stop-run": lambda client, action: stop_run(client, action.target),
        "follow-up": lambda client, action: change_task(client, action.target, "again", action.text, action.key),
        "drop": lambda client, action: change_task(client, action.target, "drop"),
        "accept": lambda client, action: change_task(client, action.target, "accept"),
    },
}
"""The handler for each HTTP method and name below `/api/`."""
