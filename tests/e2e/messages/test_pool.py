"""An agent gives tasks to a pool of workers on two hosts."""

import json
import os
import shlex
import signal
from collections import Counter

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, end_process
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, inbox, outcome, send, wait_state
from tests.support.e2e.mcp_clients import raw_mcp_client

WORKER = """n=$(grep -o 'task [0-9][0-9]*$' | cut -c6-); echo "$n" >> "$0/ran"
while [ -e "$0/hold.$((n / 20))" ]; do sleep 0.2; done
if [ -e "$0/hang.$1" ]; then echo $$ > "$0/pid.tmp"; mv "$0/pid.tmp" "$0/pid"; exec sleep 600; fi
shift; exec "$@" reply "$FLEETTRIO_MSG_ID" "done $n"
"""


@pytest.fixture
def fleet(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        yield fleet


def start_worker(fleet, host, name, folder):
    command = ["/bin/sh", "-c", WORKER, str(folder), name, *COMMAND]
    fleet[host].ok("attach", "--name", name, "--role", "worker", "--command", shlex.join(command))
    wait_until(f"alpha lists {name}", lambda: fleet["alpha"].agent(f"{name}@{host}"))


def ran(folder):
    return [int(line) for line in (folder / "ran").read_text().split()] if (folder / "ran").exists() else []


def test_one_task_has_one_id_one_outcome_and_names_its_worker(fleet, tmp_path):
    alpha = fleet["alpha"]
    lead = attach(alpha, "lead")
    assert alpha.cli("send", "role:worker", "--any", "task 0", token=lead).code == 3
    for name in ("w1", "w2"):
        start_worker(fleet, "beta", name, tmp_path)
    done = alpha.ok("send", "role:worker", "--any", "task 1", "--wait", "--json", token=lead).json()
    ((view,), (answer,)) = done["messages"], done["answers"]
    assert (view["state"], view["recipient"], answer["text"]) == ("answered", answer["sender"], "done 1")
    with raw_mcp_client(alpha, lead) as client:
        client.initialize()
        result = client.call("fleet_send", to="role:worker", any=True, text="task 2", wait="answer")
        assert "done 2" in json.dumps(result)
    assert [view.state for view in inbox(alpha, lead, sent=True)] == ["answered"] * 2
    assert call(alpha, "pull", lead).failed == []
    assert ran(tmp_path) == [1, 2]


@pytest.mark.release
def test_batch_outlasts_a_late_worker_a_killed_one_and_a_restart_of_the_sender(fleet, tmp_path):
    alpha, beta, count = fleet["alpha"], fleet["beta"], 60
    lead = attach(alpha, "lead")
    start_worker(fleet, "alpha", "near", tmp_path)
    start_worker(fleet, "beta", "doomed", tmp_path)
    lines = [json.dumps({"to": "role:worker", "any": True, "text": f"task {n}"}) for n in range(1, count + 1)]
    for part in (1, 2):  # tasks from 20 and from 40 wait, so that the batch cannot end before the faults
        (tmp_path / f"hold.{part}").touch()
    batch = alpha.popen("send", "--lines", "--wait", "--timeout", "600", token=lead)
    try:
        batch.stdin.write("\n".join(lines).encode())
        batch.stdin.close()
        results = [json.loads(batch.stdout.readline()) for _ in range(5)]
        start_worker(fleet, "beta", "late", tmp_path)
        (tmp_path / "hang.doomed").touch()
        (tmp_path / "hold.1").unlink()
        wait_until("a worker hangs", (tmp_path / "pid").exists)
        beta.ok("detach", "doomed")
        os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
        results += [json.loads(batch.stdout.readline()) for _ in range(20)]
        alpha.kill()
        alpha.up()
        (tmp_path / "hold.2").unlink()
        results += map(json.loads, batch.stdout)
        code = batch.wait(60)
    finally:
        end_process(batch)
        for hold in tmp_path.glob("hold.*"):
            hold.unlink()
        errors = batch.stderr.read().decode()
        batch.stdout.close()
        batch.stderr.close()

    assert sorted(result["line"] for result in results) == list(range(1, count + 1)), errors
    # The crash may interrupt the start of one command on the sender's host, which then may or may not have run.
    in_doubt = {each["line"] for each in results if each["messages"][0]["state"] == "unconfirmed"}
    assert len(in_doubt) <= 1
    assert sorted(ran(tmp_path) + list(in_doubt - {*ran(tmp_path)})) == list(range(1, count + 1))
    answered = [result for result in results if result["replies"]]
    assert all([reply["text"] for reply in each["replies"]] == [f"done {each['line']}"] for each in answered)
    assert {each["replies"][0]["from"] for each in answered} == {"near@alpha", "doomed@beta", "late@beta"}
    states = Counter(each["messages"][0]["state"] for each in results if each["line"] not in in_doubt)
    assert states == {"answered": count - 1 - len(in_doubt), "ended": 1}, errors
    assert code == 3
    assert call(alpha, "inbox", lead, sent=True).total == count


def test_command_that_outlasts_its_daemon_keeps_its_task_and_its_reply(tmp_path):
    script = f"""cat >> {tmp_path}/ran; while [ -e {tmp_path}/hold ]; do sleep 0.05; done; touch {tmp_path}/done
    {shlex.join(COMMAND)} show "$FLEETTRIO_MSG_ID" --body | {shlex.join(COMMAND)} reply "$FLEETTRIO_MSG_ID" -"""
    with Fleet(None, "solo") as fleet:
        solo = fleet["solo"]
        lead = attach(solo, "lead")
        solo.ok("attach", "--name", "w", "--role", "worker", "--command", shlex.join(["/bin/sh", "-c", script]))
        (tmp_path / "hold").touch()
        first, second = (send(solo, "role:worker", text, token=lead, any=True) for text in ("first", "second"))
        wait_state(solo, first.msg_id, "injected")
        solo.kill()
        solo.up()
        assert solo.cli("wait", first.short, "--timeout", "4", token=lead).code == 6
        assert outcome(solo, second.msg_id)[0] == "queued"
        solo.kill()
        (tmp_path / "hold").unlink()
        wait_until("the command replies", (tmp_path / "done").exists)
        solo.up()
        solo.ok("wait", first.short, second.short, token=lead)


def test_failed_task_goes_to_another_member_and_show_lists_its_attempts(fleet, tmp_path):
    alpha, beta = fleet["alpha"], fleet["beta"]
    beta.ok("attach", "--name", "broken", "--role", "worker", "--command", "sh -c 'cat >/dev/null; exit 7'")
    busy = attach(beta, "busy")
    wait_until("alpha lists both", lambda: alpha.agent("broken@beta") and alpha.agent("busy@beta"))
    (sent,) = alpha.ok("send", "broken,busy", "--any", "--attempts", "3", "task 1", "--json").json()["messages"]
    task = sent["msg_id"]
    wait_until("it has moved", lambda: [view for view in inbox(beta, busy) if view.msg_id == task])
    alpha.stop()
    beta.ok("inbox", "--take", token=busy)
    beta.ok("reply", task, "done", token=busy)
    alpha.up()
    assert alpha.ok("wait", task, "--timeout", "60").json()["replies"] == [{"from": "busy@beta", "text": "done"}]
    attempts = alpha.ok("show", task, "--json").json()["attempts"]
    assert [(one["member"], one["reason"]) for one in attempts] == [("broken@beta", "error"), ("busy@beta", "")]
    assert attempts[0]["text"].endswith("7")
    assert "broken@beta" in alpha.ok("show", task).text
    steps = [line for line in alpha.ok("show", task, "--json").json()["journal"] if line["what"] == "accepted"]
    assert [line["who"] for line in steps] == ["broken@beta", "busy@beta"]


def test_rest_of_another_hosts_member_ends_without_a_grant(fleet, tmp_path):
    alpha, beta = fleet["alpha"], fleet["beta"]
    start_worker(fleet, "alpha", "good", tmp_path)
    wait_state(alpha, send(alpha, "role:worker", "task 1", any=True).msg_id, "answered")
    script = "sh -c 'cat >/dev/null; echo \"I am $FLEETTRIO_NAME\" >&2; exit 7'"
    beta.ok("attach", "--name", "bad", "--role", "worker", "--fresh", "--command", script)
    assert wait_until("alpha lists it", lambda: alpha.agent("bad@beta")).fresh
    assert (beta.agent("bad@beta").fresh, alpha.agent("good@alpha").fresh) == (True, False)

    def rests():
        wait_state(alpha, send(alpha, "role:worker", "task 2", any=True).msg_id, "answered", "ended")
        return alpha.agent("bad@beta").resting

    wait_until("it rests", rests)
    assert any("I am bad" in view.detail for view in inbox(alpha, alpha.operator_token, sent=True))
    assert alpha.ok("resume", "bad@beta", "--json").json()["resumed"]
    assert alpha.agent("bad@beta").resting is None
