"""The socket method `activity`: the progress of pools and batches, and recent traffic."""

import json

import msgspec
import pytest

from fleettrio import schema
from fleettrio.client.connection import CallFailed
from fleettrio.schema.activity import ShowActivity
from fleettrio.schema.pauses import Pause
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import take
from tests.support.in_process import InProcessFleet

STAGES = ("queued", "running", "answered", "delivered", "failed", "cancelled")


@pytest.fixture
def host():
    with InProcessFleet("alpha", standalone=True) as fleet:
        yield fleet["alpha"]


def call(host, method, params, token=None):
    with host.client(token) as client:
        return client.call(method, params)


def attach(host, name, role=""):
    return call(host, "attach", schema.Attach(name=name, role=role)).token


def activity(host):
    return call(host, "activity", ShowActivity())


def stages(view):
    return {stage: count for stage, count in msgspec.structs.asdict(view.progress).items() if stage in STAGES and count}


def wait_for(host, kind, *expected):
    """Wait until the pools or batches have these counts, and return them."""
    wait_until(f"the {kind} are {expected}", lambda: [*map(stages, getattr(activity(host), kind))] == [*expected])
    return getattr(activity(host), kind)


def tasks(to, count, prefix="", first=0, **options):
    numbers = range(first, first + count)
    sends = [schema.Send(to=[to], body=b"task %d" % n, key=prefix and f"{prefix}-{n}", **options) for n in numbers]
    return schema.SendMany(sends)


def answer_one(host, token):
    with host.client(token) as client:
        [task] = client.call("pull", schema.Pull(limit=1, wait_s=30)).messages
        client.call("reply", schema.Reply(re=task.msg_id, body=task.body))


def test_pool_counts_each_stage_and_names_its_members(host):
    worker = attach(host, "worker", "build")
    sent = call(host, "send_many", tasks("role:build", 4, any=True, wants_reply=True)).results
    answer_one(host, worker)
    host.ok("cancel", sent[-1].messages[0].msg_id)
    call(host, "send", schema.Send(to=["role:build"], body=b"too late", any=True, expires_s=1))
    wait_for(
        host, "pools", {"queued": 2, "answered": 1, "failed": 1, "cancelled": 1}
    )  # the next one is not fetched yet
    take(host, worker)
    counts = {"queued": 1, "running": 1, "answered": 1, "failed": 1, "cancelled": 1}
    [pool] = wait_for(host, "pools", counts)
    assert (pool.address, pool.members) == ("role:build", ["worker@alpha"])
    assert pool.progress.running_on == {"worker@alpha": 1}
    assert [batch.to for batch in activity(host).batches] == [["role:build"]]
    host.stop()
    host.up()
    wait_for(host, "pools", counts)


def test_each_connection_is_one_batch_until_it_closes(host):
    worker, _ = attach(host, "worker"), attach(host, "other")
    with host.client() as first, host.client() as second, host.client(worker) as working:
        first.call("send_many", tasks("worker", 2, wants_reply=True))
        second.call("send_many", tasks("other", 5))
        first.call("send_many", tasks("worker", 1, first=2, wants_reply=False))
        first.call("send_many", tasks("nobody", 1))
        answer_one(host, worker)
        pulled = working.call("pull", schema.Pull())
        batch, _ = wait_for(host, "batches", {"running": 2, "answered": 1, "failed": 1}, {"queued": 5})
        assert (batch.sender, batch.to, batch.is_open) == ("human@alpha", ["worker@alpha"], True)
        working.call("confirm", schema.Confirm(pulled.cursor))
        wait_for(host, "batches", {"running": 1, "answered": 1, "delivered": 1, "failed": 1}, {"queued": 5})
    wait_until("both are closed", lambda: not any(batch.is_open for batch in activity(host).batches))


def test_send_lines_is_a_batch_and_a_single_send_is_not(host):
    attach(host, "worker")
    host.ok("send", "worker", "alone")
    lines = "".join(json.dumps({"to": "worker", "text": f"line {number}"}) + "\n" for number in range(300))
    host.ok("send", "--lines", given=lines.encode())
    wait_for(host, "batches", {"queued": 300})


def test_batch_with_numbered_keys_continues_after_a_restart(host):
    worker = attach(host, "worker")
    call(host, "send_many", tasks("worker", 3, "nightly", wants_reply=True))
    call(host, "send", schema.Send(to=["worker"], body=b"alone", key="order-1"))
    answer_one(host, worker)
    [before] = wait_for(host, "batches", {"queued": 2, "answered": 1})
    host.stop()
    host.up()
    call(host, "send_many", tasks("worker", 3, "nightly", first=2, wants_reply=True))  # repeats one request
    [after] = wait_for(host, "batches", {"queued": 4, "answered": 1})
    assert after.id == before.id


def test_traffic_counts_messages_and_the_age_of_agents_queues(host):
    def totals():
        samples = activity(host).traffic
        return sum(one.sent for one in samples), sum(one.received for one in samples), samples[-1].queue_age_ms > 0

    worker = attach(host, "worker")
    call(host, "pause", Pause(target="worker"))
    call(host, "send_many", tasks("worker", 1))
    wait_until("it is queued", lambda: totals() == (0, 1, True))
    call(host, "resume", Pause(target="worker"))
    answer_one(host, worker)
    wait_until("only the operator's inbox has a message", lambda: totals() == (1, 2, False))


def test_agent_is_refused(host):
    with pytest.raises(CallFailed) as refused:
        call(host, "activity", ShowActivity(), attach(host, "worker"))
    assert refused.value.reason == "not-a-person"
