"""The socket methods behind the dashboard: `overview`, and `pull` by id."""

import pytest

from fleettrio import schema
from fleettrio.client.connection import CallFailed
from fleettrio.schema.overview import ShowOverview
from fleettrio.schema.pauses import Pause
from tests.support.in_process import InProcessFleet


@pytest.fixture
def host():
    with InProcessFleet("alpha", standalone=True) as fleet:
        yield fleet["alpha"]


@pytest.fixture
def operator(host):
    with host.client() as client:
        yield client


@pytest.fixture
def worker(host, operator):
    with host.client(operator.call("attach", schema.Attach(name="worker", groups=["all"])).token) as client:
        yield client


def send(client, to, body):
    return client.call("send", schema.Send(to=[to], body=body)).messages[0]


def test_conversations_show_the_latest_message_of_each_trace(operator, worker):
    first, second = send(operator, "worker", b"one"), send(operator, "worker", b"two")
    broadcast = operator.call("broadcast", schema.Broadcast(body=b"three")).messages[0]
    worker.call("pull", schema.Pull())
    reply = worker.call("reply", schema.Reply(re=first.msg_id, body=b"done")).messages[0]
    operator.call("pause", Pause(target="worker"))  # a control request is not a conversation

    listed = operator.call("overview", ShowOverview()).conversations
    assert [(view.msg_id, view.preview, view.is_head) for view in listed] == [
        (reply.msg_id, "done", False),
        (broadcast.msg_id, "three", True),
        (second.msg_id, "two", False),
    ]
    assert [view.msg_id for view in operator.call("overview", ShowOverview(1)).conversations] == [reply.msg_id]


def test_queue_reports_its_depth_and_oldest_message(operator, worker):
    def queues():
        return [(queue.gid, queue.count, queue.oldest_at) for queue in operator.call("overview", ShowOverview()).queues]

    assert queues() == []
    for body in (b"one", b"two", b"three"):
        send(operator, "worker", body)
    _, second, first = worker.call("inbox", schema.Inbox()).messages
    assert queues() == [(worker.welcome.gid, 3, first.at)]
    worker.call("confirm", schema.Confirm(worker.call("pull", schema.Pull(limit=1)).cursor))
    assert queues() == [(worker.welcome.gid, 2, second.at)]


def test_pauses_name_the_target_that_resumes_them(operator, worker):
    trace_id = send(operator, "worker", b"one").trace_id
    for pause in (Pause(target="worker"), Pause(target="alpha"), Pause(target=trace_id), Pause(all=True)):
        operator.call("pause", pause)
    pauses = operator.call("overview", ShowOverview()).pauses
    assert [pause.scope for pause in pauses] == ["agent", "host", "trace", "all"]
    for number, pause in enumerate(pauses, 1):
        operator.call("resume", Pause(target=pause.target, all=pause.scope == "all"))
        assert operator.call("overview", ShowOverview()).pauses == pauses[number:]


def test_agent_is_refused_the_overview(worker):
    with pytest.raises(CallFailed) as caught:
        worker.call("overview", ShowOverview())
    assert caught.value.reason == "not-a-person"


def test_pull_by_id_fetches_one_deliverable_message_of_the_caller(operator, worker):
    def pull(client, **options):
        return [message.body for message in client.call("pull", schema.Pull(**options)).messages]

    _, wanted = send(operator, "worker", b"one"), send(operator, "worker", b"two")
    assert pull(operator, id=wanted.msg_id) == []
    assert pull(worker, id="") == []
    operator.call("pause", Pause(target="worker"))
    assert pull(worker, id=wanted.msg_id) == []
    operator.call("resume", Pause(target="worker"))
    assert pull(worker, id=wanted.msg_id) == [b"two"]
    assert pull(worker, id=wanted.msg_id) == []  # it is leased
    assert pull(worker) == [b"one"]


def test_push_agent_cannot_pull_by_id(host, operator):
    token = operator.call("attach", schema.Attach(name="pushed", command=["cat"])).token
    with host.client(token) as client, pytest.raises(CallFailed) as caught:
        client.call("pull", schema.Pull(id="anything"))
    assert caught.value.reason == "usage"


def listed(operator, **filters):
    operator.call("history", {"limit": 1})  # commits deferred writes
    return [view.msg_id for view in operator.call("overview", filters).conversations]


def test_each_outcome_selects_its_conversations_and_search_results(operator, worker):
    answered, unanswered = send(operator, "worker", b"job 1"), send(operator, "worker", b"job 2")
    worker.call("confirm", schema.Confirm(worker.call("pull", schema.Pull()).cursor))
    reply = worker.call("reply", schema.Reply(re=answered.msg_id, body=b"done")).messages[0]
    operator.call("pull", schema.Pull())
    pending, cancelled = send(operator, "worker", b"job 3"), send(operator, "worker", b"job 4")
    operator.call("cancel", schema.Cancel(cancelled.msg_id))
    operator.call("attach", schema.Attach(name="leaver"))
    failed = send(operator, "leaver", b"job 5")
    operator.call("detach", {"name": "leaver", "forget": True})
    for outcome, message in {"unanswered": unanswered, "cancelled": cancelled, "failed": failed}.items():
        assert listed(operator, outcome=outcome) == [message.msg_id]
    assert listed(operator, outcome="answered") == [reply.msg_id]
    assert listed(operator, outcome="pending", agent="worker")[0] == pending.msg_id
    assert listed(operator, outcome="pending", agent="leaver") == []
    assert listed(operator, agent="leaver") == [failed.msg_id]
    found = operator.call("history", {"search": "job", "outcome": "answered"}).messages
    assert [message.msg_id for message in found] == [answered.msg_id]


def test_scheduled_send_is_listed_once_and_filtered(operator, worker):
    operator.call("attach", schema.Attach(name="other"))
    first, _ = operator.call("send", schema.Send(to=["worker", "other"], body=b"x", after_s=3600)).messages
    for filters, expected in (
        ({}, 1),
        ({"agent": "other"}, 1),
        ({"outcome": "pending"}, 1),
        ({"outcome": "failed"}, 0),
    ):
        assert [view.msg_id for view in operator.call("overview", filters).scheduled] == [first.msg_id] * expected


@pytest.mark.release_variants
@pytest.mark.parametrize("recipients", [4, 300])
def test_thousands_of_requests_do_not_crowd_out_an_older_conversation(operator, worker, recipients):
    real = send(operator, "worker", b"job: review")
    script = operator if recipients == 4 else worker
    for number in range(recipients):
        operator.call("attach", schema.Attach(name=f"w{number}"))
    for first in range(0, 3_000, 250):
        batch = [
            schema.Send(to=[f"w{n % recipients}"], body=b"job %d" % n, wants_reply=False)
            for n in range(first, first + 250)
        ]
        script.call("send_many", schema.SendMany(batch))

    assert real.msg_id not in listed(operator)
    assert listed(operator, fold=True, quick=True)[3:] == []
    assert listed(operator, fold=True)[3:] == listed(operator, fold=True, quick=True)[3:] == [real.msg_id]
    assert operator.call("overview", {"fold": True}).folded == ["human@alpha" if script is operator else "worker@alpha"]
    found = operator.call("history", {"search": "job", "fold": True})
    assert (len(found.messages), found.messages[0].msg_id, found.folded) == (11, real.msg_id, True)

    assert real.msg_id in listed(operator, fold=True, outcome="pending")
    operator.call("cancel", schema.Cancel(real.msg_id))
    assert real.msg_id not in listed(operator, fold=True, outcome="pending")
