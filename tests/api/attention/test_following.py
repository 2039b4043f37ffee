"""The laptop follows the work on the box with `status --since`, `history` and `wait --agent`."""

import json

from fleettrio.errors import FAILED, NO_BROKER, USAGE, WAITING
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, take, wait_state


def report(host):
    return host.ok("status", "--since", "1h", "--json").json()["tasks"]


def test_report_has_each_task_of_both_hosts_once(laptop, box):
    box.attach_filter("worker", "echo", "done")
    attach(box, "broken", command=["/bin/sh", "-c", "cat > /dev/null; exit 1"])
    slow = attach(box, "slow")
    sent = [
        (laptop, "worker@box", "answered"),
        (box, "worker@box", "answered"),
        (laptop, "broken@box", "ended"),
        (laptop, "slow@box", "drained"),
    ]
    ids = [send(host, to, f"task {number}").msg_id for number, (host, to, _) in enumerate(sent)]
    take(box, slow)
    for task, (host, _, state) in zip(ids, sent, strict=True):
        wait_state(host, task, state)
    ids.append(send(laptop, "slow@box", "task 4").msg_id)
    wait_until("the box has the last task", lambda: box.agent("slow@box").waiting)
    assert (laptop.status().outstanding, laptop.status().unanswered) == (1, 1)

    outcomes = ["answered", "answered", "ended", "delivered", "pending"]
    for host in (laptop, box):  # the box does not manage the laptop, so it has only its own records
        tasks = report(host)
        assert [(task["msg_id"], task["outcome"]) for task in tasks] == [*zip(ids, outcomes, strict=True)]
        assert [task["answer"] for task in tasks] == ["done", "done", "", "", ""]
        assert [task["request"] for task in tasks] == [f"task {number}" for number in range(5)]
        assert [task["duration_ms"] is None for task in tasks] == [False] * 4 + [True]
    assert f"{ids[1][-8:]}@box" in laptop.ok("status", "--since", "1h").text

    pages = [call(laptop, "report", since=0, limit=2)]
    while pages[-1].after:
        pages.append(call(laptop, "report", since=0, limit=2, after=pages[-1].after))
    assert [[task.msg_id for task in page.tasks] for page in pages] == [ids[:2], ids[2:4], ids[4:]]
    assert [task.msg_id for task in call(laptop, "report", since=2**60).tasks] == ids[4:]


def test_duration_omits_the_time_for_which_the_sender_was_away(laptop, box):
    token = attach(box, "worker")
    task = send(laptop, "worker@box").msg_id
    take(box, token)
    wait_state(laptop, task, "drained")
    laptop.stop()
    box.ok("reply", task, "done", token=token)
    laptop.up()
    wait_state(laptop, task, "answered")
    wait_until("the box answers", lambda: not call(laptop, "report", since=0).unreached)
    [sent], [received] = report(laptop), report(box)
    assert (sent["host"], sent["duration_ms"]) == ("laptop", received["duration_ms"])


def test_history_reads_and_follows_an_agent_of_the_box(laptop, box):
    token = attach(box, "worker")
    send(box, "worker", "one")
    send(laptop, "worker@box", "two")
    take(box, token, 2)
    for name in ("worker", "worker@box"):
        assert [each["text"] for each in laptop.ok("history", name, "--json").json()["messages"]] == ["one", "two"]

    with laptop.popen("history", "worker@box", "-f", "--json", "--limit", "1") as follower:
        try:
            assert json.loads(follower.stdout.readline())["text"] == "two"
            for host, text in ((box, "three"), (laptop, "four"), (box, "five")):
                send(host, "worker@box", text)
                assert json.loads(follower.stdout.readline())["text"] == text
        finally:
            follower.kill()

    box.stop()
    wait_until("the box is offline", lambda: laptop.agent("worker@box").status == "unknown")
    partial = laptop.ok("history", "worker@box", "--json")
    assert ([each["text"] for each in partial.json()["messages"]], "box" in partial.err) == (["two", "four"], True)


def test_wait_for_an_agent_has_true_exit_codes(laptop, box, tmp_path):
    def wait(*options, agent="worker@box"):
        return laptop.cli("wait", "--agent", agent, *options).code

    done = tmp_path / "done"
    box.attach_filter("worker", "/bin/sh", "-c", f"until [ -e {done} ]; do sleep 0.1; done; echo done")
    assert wait() == 0
    task = send(laptop, "worker@box").msg_id
    assert call(laptop, "agent_state", agent="worker").state in ("queued", "working")
    assert wait("--timeout", "0.5") == WAITING
    done.touch()
    assert wait("--until", "blocked", "--until", "idle") == 0
    assert call(laptop, "show", id=task).messages[0].state == "answered"

    with laptop.popen("wait", "--agent", "worker@box", "--until", "blocked") as waiter:
        waiter.stderr.readline()
        box.ok("detach", "worker")
        assert waiter.wait() == FAILED
    assert (wait(agent="nobody"), wait(task), laptop.cli("wait").code) == (FAILED, USAGE, USAGE)
    box.stop()
    wait_until("the box is offline", lambda: laptop.agent("worker@box").status == "unknown")
    assert wait("--timeout", "0.5") == NO_BROKER
