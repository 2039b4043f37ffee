"""The messages in a released store are found after the migration."""

import pytest

from fleettrio.daemon.store.history.archive import MIN_MISSING
from fleettrio.daemon.store.history.index import missing_blocks
from fleettrio.daemon.store.integrity import open_read_only
from fleettrio.daemon.store.schema import BLOCK
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import ReleasedFleet, each_of, restart_with
from tests.support.e2e.calls import attach, call, send, take


def is_indexed(host):
    with open_read_only(host.paths.store) as connection:
        return not missing_blocks(connection)


@pytest.mark.release
@each_of("0.3")
def test_search_finds_what_a_release_indexed_in_another_form(released, current):
    with ReleasedFleet(None, "alpha", env={"PYTHONPATH": str(released)}) as fleet:
        alpha = fleet["alpha"]
        filler = attach(alpha, "filler")
        wanted = send(alpha, "filler", "İptal: it doesn’t\nbuild").msg_id
        for _ in range(MIN_MISSING + 1):
            call(alpha, "send_many", messages=[{"to": ["filler"], "body": b"filler"}] * BLOCK)
            take(alpha, filler, BLOCK)
        restart_with(alpha, released)
        wait_until("the release has indexed the messages", lambda: is_indexed(alpha))

        restart_with(alpha, current)

        for words in ("iptal", '"doesn\'t build"'):
            assert [message.msg_id for message in call(alpha, "history", search=words).messages] == [wanted]


@each_of("0.1", pytest.param("0.2", marks=pytest.mark.release))
def test_search_finds_what_a_release_received(broker, released, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(released)}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        worker, filler = attach(alpha, "worker", seen_from=beta), attach(alpha, "filler")
        remote = send(beta, "worker@alpha", "Größe prüfen: 東京").msg_id
        take(alpha, worker)
        local = send(alpha, "worker", "local GRÖSSE").msg_id
        without_text = send(alpha, "human@beta", "größe, sent").msg_id
        for _ in range(MIN_MISSING):
            call(alpha, "send_many", messages=[{"to": ["filler"], "body": b"filler"}] * BLOCK)
            take(alpha, filler, BLOCK)

        restart_with(alpha, current)

        def found(words):
            return [message.msg_id for message in call(alpha, "history", worker, search=words).messages]

        assert found("größe") == [remote, local]
        wait_until("the old messages are indexed", lambda: is_indexed(alpha))
        assert (found("größe"), found("京")) == ([remote, local], [remote])
        assert alpha.cli("show", without_text, "--body").code == 3
