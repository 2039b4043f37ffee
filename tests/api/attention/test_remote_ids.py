"""`wait` and `cancel` take the ids that `status` prints for a managed host."""

from fleettrio.errors import FAILED, WAITING
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.batches import by_line, ended, reply, running, texts
from tests.support.e2e.calls import attach, send, take, view


def test_tasks_of_a_managed_host_are_awaited_and_cancelled(laptop, box):
    worker = attach(box, "worker")
    kept, dropped = (f"{send(box, 'worker', text).short}@box" for text in "ab")
    assert kept in laptop.ok("status", "--since", "1h").text
    early = laptop.cli("wait", kept, "--timeout", "0")
    assert (early.code, kept in early.err) == (WAITING, True)
    assert laptop.cli("cancel", dropped, token=attach(laptop, "agent")).code == FAILED
    laptop.ok("cancel", dropped)

    with running(laptop, None, "wait", kept, dropped) as waiting:
        assert by_line(waiting.stdout.readline())[2]["messages"][0]["state"] == "recalled"
        reply(box, worker, *take(box, worker), "done")
        code, results = ended(waiting)
    assert (code, texts(results)) == (FAILED, {1: ["done"]})
    answer = results[1]["messages"][0]["answered_by"]
    wait_until("the answer is acknowledged", lambda: view(box, answer).state == "drained")
    for host in (laptop, box):
        assert texts(by_line(host.ok("wait", kept).out)) == {1: ["done"]}


def test_answer_to_an_agent_of_a_managed_host_stays_in_its_inbox(laptop, box):
    lead = attach(box, "lead")
    worker = attach(box, "worker")
    task = send(box, "worker", token=lead)
    reply(box, worker, *take(box, worker), "done")
    assert texts(by_line(laptop.ok("wait", f"{task.short}@box").out)) == {1: ["done"]}
    assert [answer.re for answer in take(box, lead)] == [task.msg_id]
