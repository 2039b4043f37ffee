"""Rows of a message, and the view that its sender has of it."""

from __future__ import annotations

import json

from fleettrio.core.fleet.encryption import setting_name
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.daemon.api.views.messages import sent_view
from fleettrio.ids import MsgId
from tests.support.core.builders import FLEET, Host, pair


def rows() -> tuple[Host, Host, SentRow, InboxRow]:
    world, alpha, beta = pair()
    msg_id: MsgId = alpha.send("worker@beta")
    world.settle()
    return alpha, beta, alpha.sent(msg_id), beta.row(msg_id, "worker")


def restart_knowing(host, opens, *, is_required=False):
    """Restart `host` with this stored record of beta: 1 if it decrypts, 0 if it never did, -1 after a rollback."""
    host.settings[setting_name(FLEET)] = json.dumps({"opens": {"beta": opens}})
    host.requires_encryption = is_required
    host.start()


def view(host, msg_id):
    return sent_view(host.sent(msg_id), host.gateway, host.clock.now.wall)
