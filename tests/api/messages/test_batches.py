"""`send --lines --wait`, `wait`, and `send --wait` with pools, claims and holds, as an agent with a token."""

import json
import os
import pty
import select
import signal
import subprocess

import pytest

from fleettrio.client.batch import WINDOW
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import BOUND_S, wait_until
from fleettrio.transports.text.frame import unframe
from tests.support.e2e.batches import by_line, ended, ndjson, reply, running, texts
from tests.support.e2e.calls import call, inbox, send, take, wait_state
from tests.support.e2e.responders import new_agent, responding


@pytest.fixture
def alpha(fleet):
    return fleet["alpha"]


@pytest.fixture
def lead(alpha):
    return new_agent(alpha, "lead")[1]


def test_results_are_printed_as_they_arrive_while_the_input_is_open(fleet, alpha, lead):
    name, worker = new_agent(fleet["beta"], seen_from=alpha)
    with running(alpha, lead, "send", "--lines", "--wait") as batch:
        batch.stdin.write(ndjson({"to": name, "text": "one"}, {"to": name, "text": "two"}))
        batch.stdin.flush()
        one, two = take(fleet["beta"], worker, 2)
        reply(fleet["beta"], worker, two, "二\x07")
        result = json.loads(batch.stdout.readline())
        assert (result["line"], result["replies"]) == (2, [{"from": f"{name}@beta", "text": "二", "body": "5LqMBw=="}])
        assert [(each["msg_id"], each["state"]) for each in result["messages"]] == [(two.msg_id, "answered")]
        batch.stdin.write(ndjson({"to": name, "text": "three"}))
        batch.stdin.close()
        for message in (one, *take(fleet["beta"], worker)):
            reply(fleet["beta"], worker, message, "done")
        code, results = ended(batch)
    assert (code, texts(results)) == (0, {1: ["done"], 3: ["done"]})
    assert inbox(alpha, lead) == []


def test_each_line_has_its_own_outcome_and_the_worst_decides(alpha, lead):
    (name, worker), (other, second), (absent, _) = (new_agent(alpha) for _ in range(3))
    lines = ndjson(
        {"to": [name, other], "text": "both"},
        {"to": "nobody", "text": "x"},
        {"to": name},
        {"to": absent, "text": "x", "expires_s": 0.2},
        {"to": name, "text": "later", "after_s": 0.2},
        {"to": name, "text": "twice", "key": "k"},
        {"to": name, "text": "twice", "key": "k"},
        {"to": absent, "text": "a note", "wants_reply": False},
    )
    with responding(alpha, worker) as received, responding(alpha, second):
        done = alpha.cli("send", "--lines", "--wait", token=lead, given=lines)
    results = by_line(done.out)
    assert done.code == 3
    assert texts(results) == {1: ["BOTH"] * 2, 2: [], 3: [], 4: [], 5: ["LATER"], 6: ["TWICE"], 7: ["TWICE"], 8: []}
    assert [results[line]["error"]["reason"] for line in (2, 3)] == ["no-such-recipient", "bad-line"]
    assert [results[line]["messages"][0].get("exit_code", 0) for line in (4, 8)] == [4, 0]
    assert sorted(received.values()) == ["both", "later", "twice"]


def test_timeout_reports_every_line_and_sends_no_more(alpha, lead):
    name, _ = new_agent(alpha)
    lines = ndjson(*({"to": name, "text": f"job {n}"} for n in range(WINDOW + 2)))
    done = alpha.cli("send", "--lines", "--wait", "--timeout", "0", token=lead, given=lines)
    results = by_line(done.out)
    assert (done.code, len(results)) == (3, WINDOW + 2)
    assert [line for line, result in results.items() if "error" in result] == [WINDOW + 1, WINDOW + 2]
    assert call(alpha, "inbox", lead, sent=True).total == WINDOW


@pytest.mark.parametrize("ending", ["timeout", "interrupt"])
def test_wait_continues_a_batch_that_ended_early(alpha, lead, ending):
    name, worker = new_agent(alpha)
    arguments = ("send", "--lines", "--wait", "--timeout", "2" if ending == "timeout" else "10m")
    given = ndjson({"to": name, "text": "slow"}, {"to": name, "text": "quick"})
    with running(alpha, lead, *arguments, given=given) as batch:
        task, quick = take(alpha, worker, 2)
        if ending == "interrupt":
            reply(alpha, worker, quick, "done")
            assert select.select([batch.stdout], [], [], 60)[0]  # it has read the results of both sends
            batch.send_signal(signal.SIGINT)
        code, results = ended(batch)
    assert (code, texts(results)[1], results[1]["messages"][0]["msg_id"]) == (6, [], task.msg_id)
    assert alpha.cli("wait", task.short, "--timeout", "0", token=lead).code == 6
    reply(alpha, worker, task, "late")
    for _ in ("queued", "already read"):
        assert texts(by_line(alpha.ok("wait", task.short, "--timeout", "0", token=lead).out)) == {1: ["late"]}
        assert inbox(alpha, lead) == []


def test_wait_reports_ids_that_it_cannot_wait_for(alpha, lead):
    name, worker = new_agent(alpha)
    foreign = send(alpha, name, "from the operator")
    with responding(alpha, worker):
        done = alpha.cli("wait", "0" * 8, foreign.short, send(alpha, name, token=lead).short, token=lead)
    results = by_line(done.out)
    assert [results[line]["error"]["reason"] for line in (1, 2)] == ["no-such-message", "not-yours"]
    assert (done.code, texts(results)[3]) == (3, ["HELLO"])


def test_wait_on_a_terminal_shows_progress_and_framed_replies(alpha, lead):
    name, worker = new_agent(alpha)
    sent = send(alpha, name, "plain", token=lead)
    controller, terminal = pty.openpty()
    with responding(alpha, worker):
        env = {**alpha.env, "FLEETTRIO_TOKEN": lead}
        subprocess.run([*COMMAND, "wait", sent.short], env=env, stdout=terminal, stderr=terminal, check=True)
    shown = os.read(controller, 10_000).decode()
    os.close(controller)
    os.close(terminal)
    assert ("│ PLAIN" in shown, "1/1" in shown, '"replies"' in shown) == (True, True, False)


def test_question_does_not_end_the_wait(alpha, lead):
    name, worker = new_agent(alpha)
    with running(alpha, lead, "send", "--lines", "--wait", given=ndjson({"to": name, "text": "job"})) as batch:
        (task,) = take(alpha, worker)
        with alpha.client(worker) as asker:
            params = {"to": task.sender, "body": b"which?", "limit_s": 0}
            question = wait_until(
                "the batch listens", lambda: (view := asker.call("ask", params).messages[0]).exit_code == 0 and view
            )
            assert question.short.encode() in batch.stderr.readline()
        reply(alpha, worker, task, "done")
        code, results = ended(batch)
    assert (code, texts(results)) == (0, {1: ["done"]})


@pytest.mark.parametrize("side", ["task", "reply"])
@pytest.mark.parametrize("form", ["lines", "single"])
def test_hold_is_reported_and_the_wait_continues(fleet, alpha, side, form):
    beta = fleet["beta"]
    (name, worker), (caller, lead) = new_agent(beta, seen_from=alpha), new_agent(alpha)
    host, target = (beta, name) if side == "task" else (alpha, caller)
    arguments, given = (("--lines",), ndjson({"to": name, "text": "job"})) if form == "lines" else ((name, "job"), b"")
    call(host, "pause", target=target)
    with responding(beta, worker), running(alpha, lead, "send", *arguments, "--wait", given=given) as waiting:
        assert any(b"operator" in line for line in waiting.stderr)
        call(host, "resume", target=target)
        assert (b"JOB" in waiting.stdout.read(), waiting.wait(BOUND_S)) == (True, 0)


@pytest.mark.parametrize("form", ["lines", "single"])
def test_pool_task_names_the_agent_that_took_it(fleet, alpha, lead, form):
    name, worker = new_agent(fleet["beta"], seen_from=alpha, role=f"pool-{form}")
    line = ndjson({"to": f"role:pool-{form}", "any": True, "text": "job"})
    arguments = ("--lines",) if form == "lines" else (f"role:pool-{form}", "--any", "job", "--json")
    with responding(fleet["beta"], worker):
        result = alpha.ok("send", *arguments, "--wait", token=lead, given=line).json()
    assert [(each["recipient"], each["state"]) for each in result["messages"]] == [(f"{name}@beta", "answered")]


@pytest.mark.parametrize("form", ["lines", "single"])
def test_losers_of_a_claim_are_not_failures(fleet, alpha, lead, form):
    role, key = f"rival-{form}", f"job-{form}"
    (_, first), (_, late) = new_agent(alpha, role=role), new_agent(alpha, role=role)
    _, second = new_agent(fleet["beta"], seen_from=alpha, role=role)
    line = ndjson({"to": f"role:{role}", "claim": key, "text": "job"})
    arguments = ("--lines",) if form == "lines" else (f"role:{role}", "--claim", key, "job")
    with responding(alpha, first), responding(fleet["beta"], second):
        done = alpha.ok("send", *arguments, "--wait", token=lead, given=line)
        assert take(alpha, late, 0) == []
        for view in inbox(alpha, lead, sent=True):
            wait_state(alpha, view.msg_id, "answered", "failed")
    assert "error:" not in done.err
    assert unframe(done.text) == "JOB" if form == "single" else texts(by_line(done.out)) == {1: ["JOB"]}
    assert call(alpha, "pull", lead).failed == []


def test_claim_that_someone_else_holds_is_a_failure(alpha, lead):
    workers = [new_agent(alpha, role="outbid")[1] for _ in range(2)]
    call(alpha, "claim", new_agent(alpha)[1], key="taken")
    unawaited = call(alpha, "send", lead, to=["role:outbid"], claim="taken", body=b"earlier").messages
    with responding(alpha, workers[0]), responding(alpha, workers[1]):
        assert alpha.cli("send", "role:outbid", "--claim", "taken", "job", "--wait", token=lead).code == 3
        for view in unawaited:
            wait_state(alpha, view.msg_id, "failed")
    assert len(call(alpha, "pull", lead).failed) == 2


def test_failure_that_an_unfinished_wait_returns_is_not_reported_again(alpha, lead):
    name, _ = new_agent(alpha)
    (expired,) = call(alpha, "send", lead, to=[name], body=b"x", expires_s=1).messages
    (queued,) = call(alpha, "send", lead, to=[name], body=b"x").messages
    wait_state(alpha, expired.msg_id, "expired")
    assert not call(alpha, "wait", lead, ids=[expired.msg_id, queued.msg_id], limit_s=0).done
    assert call(alpha, "pull", lead).failed == []


def test_only_the_operator_sets_a_budget(alpha, lead):
    name, _ = new_agent(alpha)
    assert [alpha.cli("send", name, "x", "--budget", "80", token=token).code for token in (lead, None)] == [3, 0]


def test_cancel_says_when_it_is_too_late(alpha, lead):
    name, worker = new_agent(alpha)
    sent = send(alpha, name, token=lead)
    take(alpha, worker)
    done = alpha.cli("cancel", sent.short, token=lead)
    assert (done.code, done.err.startswith("error:")) == (3, True)
