"""A sent message's view says whether it was encrypted, and gives the advice that applies to its failure."""

import msgspec
import pytest

from fleettrio.core.model.rows import SentState
from fleettrio.daemon.views.messages import sent_view
from tests.support.core.views import rows

SEALED = bytes(32)


@pytest.mark.parametrize(("tools", "retry"), [(False, "fleettrio send --retry"), (True, "fleet_send")])
def test_undecryptable_message_can_be_retried(tools, retry):
    alpha, _, row, _ = rows()
    row = msgspec.structs.replace(
        row, state=SentState.FAILED, reason="refused: undecryptable at beta", wire_leaf=SEALED
    )
    assert retry in sent_view(row, alpha.gateway, alpha.clock.now.wall, tools=tools).sentence


def test_stored_broadcast_was_unencrypted_if_any_copy_was():
    alpha, _, row, _ = rows()
    head = msgspec.structs.replace(row, kind="BROADCAST", to="broadcast.all", to_host="", wire_leaf=SEALED)
    plain = msgspec.structs.replace(head, to_host="beta", wire_leaf=row.leaf)
    local = msgspec.structs.replace(head, to_host="alpha", wire_leaf=b"")

    def privacy(row, *members):
        view = sent_view(row, alpha.gateway, alpha.clock.now.wall, members)
        return view.encrypted, bool(view.encryption_warning)

    assert privacy(head, local, plain) == privacy(plain) == (False, True)
    assert (privacy(head, local), privacy(local)) == ((True, False), (None, False))
