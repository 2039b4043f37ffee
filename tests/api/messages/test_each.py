"""`send --each`, `--rerun-failed` in every interface, and batches that outlast a night."""

import json
import os
import pty
import shlex
import signal
import subprocess

import pytest

import fleettrio
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import BOUND_S, wait_until
from fleettrio.transports.text.frame import unframe
from tests.support.e2e.batches import Job, results
from tests.support.e2e.calls import call, take
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.e2e.responders import new_agent, responding
from tests.support.in_process import InProcessFleet


@pytest.fixture
def job(fleet, tmp_path):
    return Job(fleet, tmp_path)


@pytest.fixture
def solo():
    with InProcessFleet("solo", standalone=True) as standalone:
        yield standalone["solo"]


def hinted_command(errors):
    (command,) = [line for line in errors.splitlines() if line.startswith("  fleettrio send")]
    return shlex.split(command)[1:]


def test_keyed_file_can_be_edited_and_saved_differently(job):
    with job.working() as received:
        first = job.run("a\nä\na\n", "--key", "k")
        second = job.run("new\r\n\r\n ä \r\na\r\na\r\na".encode("utf-16"), "--key", "k")
    assert (first.code, results(first.out)) == (0, {1: "A", 2: "Ä", 3: "A"})
    assert (second.code, results(second.out)) == (0, {1: "NEW", 3: "Ä", 4: "A", 5: "A", 6: "A"})
    assert list(received.values()) == ["a", "ä", "a", "new", "a"]
    assert {json.loads(line)["task"] for line in first.out.splitlines()} == {"a", "ä"}


def test_bad_lines_of_a_file_stop_the_batch_and_those_of_a_pipe_only_themselves(job):
    data = b"good\n" + b"x" * 2**20 + b"y\n\ncaf\xe9\n"
    refused = job.run(data)
    assert (refused.code, "line 2:" in refused.err, "line 4:" in refused.err, job.sent()) == (2, True, True, [])
    with job.working():
        piped = job.alpha.cli("send", job.name, "--each", "-", token=job.lead, given=data)
    errors = {line["line"]: "error" in line for line in map(json.loads, piped.out.splitlines())}
    assert (piped.code, errors) == (2, {1: False, 2: True, 4: True})


@pytest.mark.parametrize(
    ("text", "options"), [("a", ("--rerun-failed",)), ("a", ("--lines",)), ("a", ("--claim", "x")), (" \n", ())]
)
def test_wrong_use_sends_nothing(job, text, options):
    assert (job.run(text, *options).code, job.sent()) == (2, [])


def test_json_document_is_not_sent_line_by_line(job):
    for text in ('["a", "b"]', '\n[\n  "a"\n]', '[{"text": "a"},\n{"text": "b"}]', '{\n  "text": "a"\n}'):
        assert (job.run(text).code, job.sent()) == (2, []), text
    piped = job.alpha.cli("send", job.name, "--each", "-", token=job.lead, given=b'[\n  "a"\n]\n')
    assert (piped.code, job.sent()) == (2, [])
    with job.working():
        assert results(job.run('["a"]\n[ ] b\n{"c": 1}', "--literal").out) == {1: '["A"]', 2: "[ ] B", 3: '{"C": 1}'}


def test_list_can_be_renumbered_ticked_and_given_another_heading(job):
    with job.working() as received:
        first = job.run("1. a\n   more\n2. [x] done\n3. b\n---\n", "--key", "k")
        second = job.run("# Sprint\n1. new\n2. a more\n3. [x] b\n", "--key", "k", "--rerun-failed")
    assert (first.code, results(first.out)) == (0, {1: "A\nMORE", 4: "B"})
    assert (second.code, results(second.out)[3]) == (0, "A\nMORE")
    assert [text.split()[0] for text in received.values()] == ["a", "b", "new"]


def test_list_that_was_begun_line_by_line_is_continued(job):
    with job.working() as received:
        job.run("- a\n  more\n- b", "--key", "k", "--literal")
        done = job.run("- a\n  more\n- [x] b\n- c", "--key", "k")
    assert (results(done.out), len(received)) == ({1: "- A", 2: "MORE", 4: "C"}, 4)


def test_slow_pipe_is_sent_as_it_comes_and_ends_at_an_unclear_line(job):
    job.command = (*job.command[:-1], "-")
    with job.working() as received, job.running() as batch:
        for data in (b"a\n", b"# not this\nb\n", b"- [x] done\nmore\n"):
            batch.stdin.write(data)
            batch.stdin.flush()
            result = json.loads(batch.stdout.readline())
        assert (batch.wait(BOUND_S), result["line"], list(received.values())) == (2, 4, ["a", "b"])


def test_result_names_an_agent_that_was_replaced(solo):
    name, token = new_agent(solo)
    command = ("send", name, "--each", "-", "--key", "k")
    with responding(solo, token):
        (status,) = solo.ok(*command, given=b"a").json()["messages"]
    solo.ok("detach", name, "--forget")
    call(solo, "attach", name=name)
    result = solo.ok("wait", status["msg_id"]).json()
    assert result["messages"][0]["recipient"] == result["replies"][0]["from"] == f"{name}@solo"


def test_operators_reply_to_an_answer_is_a_task_in_the_same_trace(job):
    with job.working():
        (answer,) = job.alpha.ok("send", job.name, "a", "--wait", "--json").json()["answers"]
        first, again = (call(job.alpha, "reply", re=answer["msg_id"], body=b"b", key=job.name) for _ in range(2))
        (task,) = first.messages
        assert (task.kind, task.trace_id, task.msg_id) == ("SEND", answer["trace_id"], again.messages[0].msg_id)
        assert results(job.alpha.ok("wait", task.msg_id).out) == {1: "B"}


def test_json_array_is_sent_and_rerun_with_lines(job):
    data = json.dumps([{"to": job.name, "text": text, "key": n} for n, text in enumerate("ab")], indent=2).encode()
    with job.working() as received:
        for options in ((), ("--rerun-failed",)):
            done = job.alpha.ok("send", "--lines", "--wait", *options, token=job.lead, given=data)
            assert results(done.out) == {1: "A", 2: "B"}
    assert len(received) == 2


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGHUP])
def test_same_command_continues_an_unfinished_batch_and_repeats_a_finished_one(job, ending):
    job.file.write_text("a\nb\n")
    with job.running() as batch:
        wait_until("both are sent", lambda: len(job.sent()) == 2)
        batch.send_signal(ending)
        assert batch.wait(BOUND_S) != 0
    with job.working() as received:
        for count in (2, 4):
            done = job.run("a\nb\n")
            assert (done.code, results(done.out), len(received)) == (0, {1: "A", 2: "B"}, count)


@pytest.mark.parametrize(("options", "hours"), [((), 24), (("--expires", "1h"), 1)])
def test_single_task_lasts_as_long_as_its_sender_waits(job, options, hours):
    arguments = ("send", job.pool, "x", "--any", "--wait", "--timeout", "24h", *options)
    with job.working():
        job.alpha.ok(*arguments, token=job.lead)
    (view,) = job.sent()
    assert min(24, round((view.expires_at - view.ts) / 3_600_000)) == hours


def test_batch_names_the_offline_host_once(job):
    job.file.write_text("a\nb\nc\n")
    job.command = ("send", job.name, "--each", str(job.file))
    job.beta.stop()
    try:
        with job.running() as batch:
            assert any(b"beta" in line for line in batch.stderr)
            job.beta.up()
            with job.working():
                assert results(batch.stdout.read()) == {1: "A", 2: "B", 3: "C"}
            assert batch.stderr.read().count(b"offline") == 0
    finally:
        if not job.beta.broker_state():
            job.beta.up()


def test_hinted_command_sends_only_the_failed_lines_again(job):
    with job.working():
        job.run("answered", "--key", "k")
    assert results(job.run("answered\nexpired", "--key", "k", "--expires", "0.2").out)[2] == "expired"
    text = "answered\nexpired\ncancelled"
    job.run(text, "--key", "k", "--timeout", "0")
    call(job.alpha, "cancel", job.lead, id=job.sent()[0].msg_id)
    plain = job.run(text, "--key", "k")
    assert (plain.code, results(plain.out)) == (3, {1: "ANSWERED", 2: "expired", 3: "recalled"})
    with job.working() as received:
        for _ in ("sends", "collects"):
            done = job.alpha.cli(*hinted_command(plain.err), token=job.lead)
            assert (done.code, results(done.out)) == (3, {1: "ANSWERED", 2: "EXPIRED", 3: "recalled"})
    assert (list(received.values()), "line 3" in done.err) == (["expired"], True)


def test_json_lines_are_sent_again_to_another_agent_if_theirs_was_removed(job):
    def run(to, *options, **fields):
        line = json.dumps({"to": to, "text": "job", **fields}).encode()
        return job.alpha.cli("send", "--lines", *options, token=job.lead, given=line)

    name, _ = new_agent(job.alpha)
    run(name, key="k")
    job.alpha.ok("detach", name, "--forget")
    assert json.loads(run(name, "--wait", key="k").out)["messages"][0]["rerunnable"]
    failed = run(job.name, "--wait", "--rerun-failed")
    assert (failed.code, json.loads(failed.out)["error"]["reason"]) == (2, "bad-line")
    with job.working():
        assert results(run(job.name, "--wait", "--rerun-failed", key="k").out) == {1: "JOB"}


def test_python_reruns_the_failed_items(job):
    with fleettrio.connect(home=job.alpha.env["FLEETTRIO_HOME"], token=job.lead) as client:
        (error,) = client.map(job.pool, ["a"], any=True, key="k", expires_s=0.2, return_exceptions=True)
        assert (type(error), error.deliveries[0].rerunnable) == (fleettrio.MessageExpired, True)
        with pytest.raises(fleettrio.CallFailed):
            client.map(job.pool, ["a"], any=True, rerun_failed=True)
        with job.working():
            replies = client.map(job.pool, ["a"], any=True, attempts=2, key="k", rerun_failed=True)
            assert [reply.text for reply in replies] == ["A"]


def test_tool_reruns_the_failed_texts(job):
    batch = {"to": job.pool, "any": True, "texts": ["a", "b"], "key": "k", "wait": "answer"}
    with raw_mcp_client(job.alpha, job.lead) as client:
        client.initialize("test")
        client.call("fleet_send", **batch, expires_s=0.2)
        with job.working():
            result = client.call("fleet_send", **batch, rerun_failed=True)["structuredContent"]
    assert sorted(unframe(message["text"]) for message in result["messages"]) == ["A", "B"]
    assert job.sent()[0].expires_at - job.sent()[0].ts > 3 * 86_400_000


def test_terminal_shows_each_line_with_its_answer_or_reason(job):
    job.run("lost", "--key", "k", "--expires", "0.2")
    job.file.write_text("lost\nfound \x1b[2J\n")
    controller, terminal = pty.openpty()
    with job.working():
        env = {**job.alpha.env, "FLEETTRIO_TOKEN": job.lead}
        code = subprocess.call([*COMMAND, *job.command, "--key", "k"], env=env, stdout=terminal, stderr=terminal)
    shown = os.read(controller, 10_000).decode()
    os.close(controller)
    os.close(terminal)
    expected = ("line 1: lost", "expired", "line 2: found", f"{job.name}@beta", "│ FOUND", "2/2", "--rerun-failed")
    assert (code, [part for part in expected if part not in shown], "\x1b[2J" in shown) == (4, [], False)


def test_task_that_its_worker_failed_is_sent_again_by_the_printed_key(job):
    job.file.write_text("a\n")
    with job.running("--attempts", "2") as batch:
        (task,) = take(job.beta, job.worker)
        job.beta.ok("reply", task.msg_id, "--failed", "no disk", token=job.worker)
        (status,) = json.loads(batch.stdout.read())["messages"]
        assert (batch.wait(BOUND_S), status["reason"], status["rerunnable"]) == (3, "worker-failed", True)
        command = hinted_command(batch.stderr.read().decode())
    with job.working():
        assert results(job.alpha.ok(*command, token=job.lead).out) == {1: "A"}


@pytest.mark.parametrize("source", ["file", "pipe"])
def test_rerun_of_unknown_lines_is_refused_but_new_lines_among_known_ones_are_sent(job, source):
    def rerun(text, key, token=job.lead):
        job.file.write_text(text)
        command = (*job.command[:-1], "-") if source == "pipe" else job.command
        return job.alpha.cli(*command, "--key", key, "--rerun-failed", token=token, given=text.encode())

    with job.working() as received:
        job.run("a\nb", "--key", "k")
        refused = [rerun("a\nb", "kk"), rerun("c", "k"), rerun("a\nb", "k", new_agent(job.alpha)[1])]
        assert [(each.code, each.out) for each in refused] == [(2, b"")] * 3
        assert results(rerun("new\nb", "k").out) == {1: "NEW", 2: "B"}
    assert list(received.values()) == ["a", "b", "new"]


def test_every_interface_refuses_a_rerun_that_does_not_match_its_keys(job):
    def lines(key, *texts):
        given = "\n".join(json.dumps({"to": job.name, "text": t, "key": f"{key}-{n}"}) for n, t in enumerate(texts))
        return job.alpha.cli("send", "--lines", "--rerun-failed", token=job.lead, given=given.encode()).code

    with fleettrio.connect(home=job.alpha.env["FLEETTRIO_HOME"], token=job.lead) as client:
        with job.working():
            list(client.map(job.name, ["a", "b"], key="k"))
        for key, reason in (("k", "key-conflict"), ("typo", "unknown-key")):
            with pytest.raises(fleettrio.CallFailed) as refused:
                next(client.map(job.name, iter(["new", "a", "b"]), key=key, rerun_failed=True, return_exceptions=True))
            assert (refused.value.reason, lines(key, "new", "a", "b")) == (reason, 2)
    assert job.alpha.cli("send", job.name, "a", "--key", "typo", "--rerun-failed", token=job.lead).code == 2
    with raw_mcp_client(job.alpha, job.lead) as client:
        client.initialize("test")
        for text in ({"text": "a"}, {"texts": ["a"]}):
            assert client.call("fleet_send", to=job.name, **text, key="typo", rerun_failed=True)["isError"]
    assert len(job.sent()) == 2
    assert (lines("k", "a", "b", "new"), len(job.sent())) == (0, 3)


def test_open_task_that_is_no_longer_in_the_batch_is_named(job):
    with job.working():
        job.run("answered", "--key", "k")
    job.run("other", "--key", "k-1", "--timeout", "0")
    job.run("kept\nwrong", "--key", "k", "--timeout", "0")
    shorts = {view.preview: view.short for view in job.sent()}
    notes = " ".join(job.run("kept\ncorrected", "--key", "k", "--timeout", "0").err.split())
    assert [text for text, short in shorts.items() if f"fleettrio cancel {short}" in notes] == ["wrong"]
    with raw_mcp_client(job.alpha, job.lead) as client:
        client.initialize("test")
        result = client.call("fleet_send", to=job.pool, any=True, texts=["kept", "corrected"], key="k")
    (warning,) = result["structuredContent"]["warnings"]
    assert shorts["wrong"] in warning


def test_tool_poll_reports_once_a_task_that_ended_without_an_answer(solo):
    def poll():
        with raw_mcp_client(solo, lead) as client:
            client.initialize("test")
            return client.call("fleet_poll", wait_s=0)["structuredContent"].get("not_answered", [])

    (name, worker), (_, lead) = new_agent(solo), new_agent(solo)
    for restarts in (False, True):
        (sent,) = call(solo, "send", lead, to=[name], body=b"job").messages
        (task,) = take(solo, worker)
        solo.ok("reply", task.msg_id, "--failed", "no disk", token=worker)
        pulled = call(solo, "pull", lead)
        assert (pulled.messages, pulled.failed) == ([], [])
        if restarts:
            solo.stop()
            solo.up()
        (line,) = poll()
        assert (sent.short in line, "no disk" in line, poll()) == (True, True, [])
