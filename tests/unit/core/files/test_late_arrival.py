"""A message that reaches a restored host after a query has overtaken it still gets its files."""

import pytest

from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.state.clock_guard import RESTORED_SETTING
from fleettrio.wire.kinds import Kind
from tests.support.core.builders import agent
from tests.support.core.files import FileWorld, some_bytes


@pytest.mark.parametrize("cancels", [False, True])
def test_a_request_for_files_reopens_a_message_that_is_ledger_lost_unless_cancelled(tmp_path, cancels):
    world = FileWorld(tmp_path)
    alpha, beta, _ = world.hosts
    beta.run(AttachRequested(beta.call(), agent("worker", "beta")))
    beta.store_created_at = beta.clock.wall
    beta.settings[RESTORED_SETTING] = "1"
    beta.start()
    beta.open()
    world.pass_time(5)
    world.lose_kind(Kind.SEND, Kind.CHUNK)
    data = some_bytes(5_000)
    msg_id = alpha.send("worker@beta", files=alpha.attach(data))
    if cancels:
        world.settle()
        alpha.cancel(msg_id)
    world.pass_time(90)
    assert alpha.sent_state(msg_id) == "unconfirmed(ledger-lost)"
    world.lose_kind()
    beta.receive(world.lost[0])
    world.pass_time(60)
    if cancels:
        assert beta.state(msg_id, "worker") == "recalled"
    else:
        assert (beta.state(msg_id, "worker"), beta.file(alpha.name, data)) == ("waiting", data)
