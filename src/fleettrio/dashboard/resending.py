"""Send a task that got no answer again, as a new task of the operator."""

import msgspec

from fleettrio import schema
from fleettrio.client.connection import CallFailed, Client
from fleettrio.dashboard.managed import locate
from fleettrio.dashboard.uploads import upload
from fleettrio.errors import FAILED, is_failure
from fleettrio.schema.attention import Dismiss
from fleettrio.schema.files import Attachment, Download, FileView

UNANSWERED = ("ended", "failed", "expired", "unconfirmed")
"""The states of a task that can be resent."""


def read_task(client: Client, reference: str) -> schema.MessageView:
    """Return the sender's record of a task. Raise `CallFailed` if it is open or has been answered after all."""
    call, msg_id = locate(client, reference)
    shown: schema.Shown = call("show", schema.Show(msg_id))
    for view in shown.messages:
        if view.direction == "out" and view.state in UNANSWERED:
            return view
    text, hint = "this task cannot be resent: it is still open, or has been answered", "open its conversation"
    raise CallFailed(text, hint=hint, reason="not-resendable", exit_code=FAILED)


def resend(client: Client, reference: str, to: str, key: str, item: str) -> schema.SendResult:
    """Send a task's body and files to one agent that matches `to`, and dismiss its attention `item`, if it has one."""
    task, (call, msg_id) = read_task(client, reference), locate(client, reference)

    def copy(file: FileView) -> Attachment:
        total = sum(each.size for each in task.files)
        uploaded = upload(client, file.size, total, lambda at: call("download", Download(msg_id, file.name, at)).data)
        return Attachment(uploaded.handle, file.original or file.name)

    request = schema.Send(
        to=to.split(","),
        body=call("body", schema.BodyOf(msg_id)).body,
        key=key,
        wants_reply=True,
        any=to == task.pool or "," in to or to.startswith(("role:", "group:")),
        files=[*map(copy, task.files)] or msgspec.UNSET,
    )
    result: schema.SendResult = client.call("send", request)
    if item and not any(is_failure(message.exit_code) for message in result.messages):
        client.call("dismiss", Dismiss([item]))
    return result
