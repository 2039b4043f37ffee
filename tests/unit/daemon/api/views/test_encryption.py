"""A sent message's view says whether it was encrypted, and gives the advice that applies to its failure."""

import msgspec
import pytest

from fleettrio.core.model.rows import SentState
from fleettrio.daemon.api.views.messages import sent_view
from fleettrio.wire.envelope import decode_envelope, encode_envelope
from tests.support.core.views import restart_knowing, rows

SEALED = bytes(32)
FORGET = "`fleettrio host forget beta`"


def failed_view(reason, opens, *, is_required=False, claim=None, tools=False, **changes):
    alpha, _, row, _ = rows()
    restart_knowing(alpha, opens, is_required=is_required)
    header = encode_envelope(msgspec.structs.replace(decode_envelope(row.header), claim=claim))
    changes = {"state": SentState.FAILED, "reason": reason, "header": header, "wire_leaf": SEALED, **changes}
    return sent_view(msgspec.structs.replace(row, **changes), alpha.gateway, alpha.clock.now.wall, tools=tools)


@pytest.mark.parametrize(
    ("reason", "opens", "is_required", "suggests_forget"),
    [
        ("not-encrypted", -1, False, True),
        ("not-encrypted", -1, True, False),
        ("not-encrypted", 0, True, False),
        ("not-encrypted", 1, False, False),
        ("claim-undecided", -1, False, True),
        ("claim-undecided", -1, True, False),
        ("claim-undecided", 0, False, False),
        ("nacked", -1, False, False),
    ],
)
def test_forget_is_suggested_only_where_it_helps(reason, opens, is_required, suggests_forget):
    view = failed_view(reason, opens, is_required=is_required)
    assert (view.reason, view.exit_code, FORGET in view.sentence) == (reason, 3, suggests_forget)


@pytest.mark.parametrize(
    ("reason", "opens", "changes", "blames_encryption"),
    [
        ("claim-undecided", 1, {}, True),
        ("claim-undecided", 0, {"claim": "alpha:task"}, True),
        ("claim-undecided", 1, {"claim": "gone:task"}, False),
        ("claim-undecided", 0, {"claim": "gone:task", "wire_leaf": b""}, False),
        ("refused: not-authorised at beta", 0, {"kind": "COORD", "detail": "coordination carries no claim"}, True),
        ("refused: not-authorised at beta", 0, {"kind": "COORD", "detail": "alpha was not granted send"}, False),
        ("refused: not-authorised at beta", 0, {}, False),
    ],
)
def test_only_the_outer_claim_is_blamed_on_encryption(reason, opens, changes, blames_encryption):
    assert ("encrypted" in failed_view(reason, opens, **changes).sentence) is blames_encryption


@pytest.mark.parametrize(("tools", "retry"), [(False, "fleettrio send --retry"), (True, "fleet_send")])
def test_undecryptable_message_can_be_retried(tools, retry):
    assert retry in failed_view("refused: undecryptable at beta", 1, tools=tools).sentence


def test_broadcast_is_unencrypted_if_any_copy_is_and_names_only_the_cause():
    alpha, _, row, _ = rows()
    restart_knowing(alpha, 0)
    head = msgspec.structs.replace(row, kind="BROADCAST", to="broadcast.all", to_host="", wire_leaf=SEALED)
    old, new = (msgspec.structs.replace(head, to_host=host, wire_leaf=row.leaf) for host in ("beta", "gamma"))
    local = msgspec.structs.replace(head, to_host="alpha", wire_leaf=b"")

    def view(row, *members):
        return sent_view(row, alpha.gateway, alpha.clock.now.wall, members)

    mixed = view(head, local, old, new)
    assert (mixed.encrypted, "beta" in mixed.encryption_warning, "gamma" in mixed.encryption_warning) == (
        False,
        True,
        False,
    )
    assert (view(old).encrypted, view(old).encryption_warning) == (False, "")
    assert (view(head, local).encrypted, view(local).encrypted) == (True, None)
