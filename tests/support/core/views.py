"""Rows of a message, and the view that its sender has of it."""

from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.daemon.views.messages import sent_view
from fleettrio.ids import MsgId
from tests.support.core.builders import Host, pair


def rows() -> tuple[Host, Host, SentRow, InboxRow]:
    world, alpha, beta = pair()
    msg_id: MsgId = alpha.send("worker@beta")
    world.settle()
    return alpha, beta, alpha.sent(msg_id), beta.row(msg_id, "worker")


def view(host, msg_id):
    return sent_view(host.sent(msg_id), host.gateway, host.clock.now.wall)
