"""Agents and messages that release 0.1.0 stored under the solo fleet id move to the fleet's gids."""

import os

import pytest

from fleettrio.core.model.topology import inbox_name
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import installed, restart_with
from tests.support.e2e.broker_admin import queue_exists
from tests.support.e2e.calls import attach, call, send, take_texts, wait_state
from tests.support.e2e.joining import addresses, join

TASK_COLUMNS = {"waits_for": "", "progress": ""}
LATER_COLUMNS = {"pool": "", "wire_leaf": b"", "files": b"", "files_sent": 0, "has_other_copy": 0, "is_unassigned": 0}
REMOTE_ROWS = (
    "SELECT * FROM ledger WHERE from_host = 'desk'",
    "SELECT bus.* FROM bus JOIN ledger USING (msg_id, gid) WHERE from_host = 'desk'",
    "SELECT * FROM outbox WHERE to_host = 'desk'",
)


@pytest.fixture
def fleet(broker):
    with Fleet(broker, "desk", later=["laptop"], env={"PYTHONPATH": str(installed("0.1"))}) as fleet:
        yield fleet


def test_a_released_standalone_store_joins_under_another_id(fleet, current):
    host = fleet["laptop"]
    host.name = "ubuntu"
    host.configure()
    host.up()
    reader = attach(host, "reader")
    sent = send(host, "reader", "before").msg_id
    host.kill()

    host.env["PYTHONPATH"] = str(current)
    join(fleet, host, "laptop")

    assert addresses(host) == ["human@laptop", "reader@laptop"]
    assert take_texts(host, reader) == {"before": sent}
    host.ok("reply", sent, "after", token=reader)
    wait_state(host, sent, "answered")
    assert list(take_texts(host, None)) == ["after"]


@pytest.mark.release
def test_a_host_that_joined_with_the_released_version_is_repaired(fleet, current):
    desk, host = fleet["desk"], fleet["laptop"]
    host.configure()
    host.up()
    old, _ = attach(host, "old"), attach(host, "again")
    for_old, for_again = send(host, "old", "for old").msg_id, send(host, "again", "for again").msg_id
    early = send(host, "human", "early", token=old).msg_id
    join(fleet, host, "laptop")
    old_queue = inbox_name("laptop", host.agent("old@laptop").gid)
    new, again = attach(host, "new"), call(host, "attach", name="again", cwd=os.getcwd()).token  # desk never lists it
    late = send(host, "human", "late", token=old).msg_id
    wait_until("desk knows the new agent", lambda: desk.agent("new@laptop"))
    incoming, outgoing = (
        send(desk, "new@laptop", "incoming").msg_id,
        send(host, "human@desk", "outgoing", token=new).msg_id,
    )
    wait_state(desk, incoming, "held")
    assert take_texts(desk, None) == {"outgoing": outgoing}
    wait_state(host, outgoing, "drained", token=new)
    assert desk.agent("old@laptop") is None
    assert queue_exists(fleet, old_queue)
    host.stop()
    remote = [host.rows(query) for query in REMOTE_ROWS]
    restart_with(desk, current)

    host.env["PYTHONPATH"] = str(current)
    host.up()
    host.stop()
    received, bodies, sent = remote
    assert [host.rows(query) for query in REMOTE_ROWS] == [
        [
            {
                **row,
                "files": b"",
                "pending": "",
                "subject": "",
                "fresh": 0,
                "disconnects": 0,
                "leads": 0,
                **TASK_COLUMNS,
            }
            for row in received
        ],
        bodies,
        [{**row, **LATER_COLUMNS, **TASK_COLUMNS, "handoffs": ""} for row in sent],
    ]
    host.up()

    assert addresses(host) == ["again@laptop", "human@laptop", "new@laptop", "old@laptop"]
    assert take_texts(host, None, 2) == {"early": early, "late": late}
    assert take_texts(host, again) == {"for again": for_again}
    assert take_texts(host, new) == {"incoming": incoming}
    assert take_texts(host, old) == {"for old": for_old}
    host.ok("reply", for_old, "done", token=old)
    wait_state(host, for_old, "answered")
    wait_until("desk knows the old agent", lambda: desk.agent("old@laptop"))
    remote_task = send(desk, "old@laptop", "remote").msg_id
    assert take_texts(host, old) == {"remote": remote_task}
    host.ok("reply", remote_task, "done", token=old)
    wait_state(desk, remote_task, "answered")
    wait_until("the old queue is removed", lambda: not queue_exists(fleet, old_queue))
