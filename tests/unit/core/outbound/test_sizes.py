"""The sender's record of a message has the size of its body, although the body is not kept."""

import msgspec
import pytest

from fleettrio.daemon.views.messages import sent_view
from tests.support.core.builders import pair


@pytest.mark.parametrize("body", [b"hello", b"x" * 70_000, "é".encode() * 40, b"\xff\xfe1", b"ends in \x1f12"], ids=len)
def test_sends_and_broadcasts_report_their_size_after_a_restart(body):
    world, alpha, _ = pair()
    alpha.send("worker@beta", "lead", body=body)
    alpha.broadcast(body=body)
    world.settle()
    alpha.start()
    assert [sent_view(row, alpha.gateway, alpha.clock.now.wall).size for row in alpha.outbox.values()] == [
        len(body)
    ] * 4


def test_row_of_the_released_version_keeps_its_preview():
    _, alpha, _ = pair()
    row = msgspec.structs.replace(alpha.sent(alpha.send("lead")), about="12")
    shown = sent_view(row, alpha.gateway, alpha.clock.now.wall)
    assert (shown.preview, shown.size) == ("12", 0)
