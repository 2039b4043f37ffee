"""`fleettrio erase`, checked by searching the bytes of both hosts' folders."""

import contextlib
import json
import secrets
import sqlite3
import sys

import pytest

from fleettrio.daemon.store.integrity import check_store
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, failing_checks, send, take, view, wait_state
from tests.support.e2e.erasing import EVERYWHERE, erase, send_file, traces, wait_confirmed


@pytest.fixture
def secret():
    return f"pw{secrets.token_hex(12)}"


@pytest.fixture
def worker(fleet):
    """Attach a client to beta, and return its address and token."""
    name = f"w{secrets.token_hex(3)}"
    return f"{name}@beta", attach(fleet["beta"], name)


def test_a_delivered_message_leaves_only_its_record(fleet, worker, secret):
    (alpha, beta), (address, token) = (fleet["alpha"], fleet["beta"]), worker
    task = send(alpha, address, f"{secret} {'filler ' * 5_000}{secret}")
    take(beta, token)
    assert traces(secret, alpha)
    assert traces(secret, beta)
    assert erase(alpha, task.short) == EVERYWHERE
    assert traces(secret, alpha, beta) == []
    for host in (alpha, beta):
        assert [message.erased for message in call(host, "history", trace=task.trace_id).messages] == [True]
        assert call(host, "history", search=secret).messages == []
        assert (view(host, task.msg_id).state, view(host, task.msg_id).preview) == ("drained", "[erased]")
        assert host.cli("show", task.short, "--body").code == 3
        assert host.cli("trace", task.short).code == 0
        assert failing_checks(host) == []
        check_store(host.paths.store)
    assert alpha.cli("send", "--retry", task.short).code == 3
    assert erase(alpha, task.short) == EVERYWHERE
    call(beta, "reply", token, re=task.msg_id, body=b"still answered")
    assert b"still answered" in alpha.ok("wait", task.short).out


def test_a_queued_message_is_recalled_and_a_shared_attachment_stays(fleet, worker, secret, tmp_path):
    (alpha, beta), (address, token) = (fleet["alpha"], fleet["beta"]), worker
    (path := tmp_path / "notes.txt").write_text(secret)
    first, second = send_file(alpha, address, path), send_file(alpha, address, path)
    wait_until("beta has the file", lambda: traces(secret, beta))
    wait_state(beta, second, "waiting")
    assert [len(host.kept) for host in call(alpha, "erase", id=first).hosts] == [1, 1]
    wait_state(alpha, first, "recalled")
    assert [message.msg_id for message in take(beta, token)] == [second]
    assert call(beta, "download", token, id=second, name="notes.txt").data == secret.encode()
    assert beta.cli("files", first, cwd=tmp_path, token=token).code == 3
    assert erase(alpha, second) == EVERYWHERE
    assert traces(secret, alpha, beta) == []


def test_only_the_sender_erases_on_other_hosts(fleet, worker, secret):
    (alpha, beta), (address, token) = (fleet["alpha"], fleet["beta"]), worker
    author, stranger = attach(alpha, "author"), attach(alpha, "stranger")
    task = send(alpha, address, secret, token=author)
    wait_state(beta, task.msg_id, "waiting")
    assert alpha.cli("erase", task.short, token=stranger).code == beta.cli("erase", task.short, token=token).code == 3
    assert erase(beta, task.short) == (0, {"beta": "erased"})
    assert wait_state(alpha, task.msg_id, "failed").reason == "erased"
    assert traces(secret, beta) == []
    assert alpha.ok("show", task.short, "--body").out == secret.encode()
    assert erase(alpha, task.short, author) == EVERYWHERE
    assert traces(secret, alpha) == []


def test_a_reply_that_quotes_it_is_named_and_can_be_erased(fleet, worker, secret):
    (alpha, beta), (address, token) = (fleet["alpha"], fleet["beta"]), worker
    task = send(alpha, address, secret)
    take(beta, token)
    (reply,) = call(beta, "reply", token, re=task.msg_id, body=f"you said {secret}".encode()).messages
    wait_state(alpha, task.msg_id, "answered")
    assert call(alpha, "erase", id=task.msg_id).copies == [reply.short]
    assert erase(beta, reply.short, token) == EVERYWHERE
    assert traces(secret, alpha, beta) == []
    assert alpha.cli("wait", task.short).code == 3


def test_a_failure_that_quotes_it_goes_too(fleet, worker, secret):
    (alpha, beta), (address, token) = (fleet["alpha"], fleet["beta"]), worker
    task = send(alpha, address, secret)
    take(beta, token)
    beta.ok("reply", task.short, "--failed", f"cannot use {secret}", token=token)
    wait_state(alpha, task.msg_id, "ended")
    assert erase(alpha, task.short) == EVERYWHERE
    assert traces(secret, alpha, beta) == []
    for command in (("status", "--since", "1h"), ("status", "--json"), ("inbox", "--sent"), ("show", task.short)):
        assert secret not in alpha.ok(*command).text


def test_broadcasts_pool_tasks_and_unsent_messages(fleet, secret):
    alpha, beta = fleet["alpha"], fleet["beta"]
    member = attach(beta, "member", groups=["crew"], role="cook")
    attach(alpha, "local", groups=["crew"])
    broadcast = alpha.ok("broadcast", "--group", "crew", secret, "--json").json()["messages"][0]["msg_id"]
    take(beta, member)
    task = send(alpha, "role:cook", secret, any=True).msg_id
    take(beta, member)
    scheduled = alpha.ok("send", "member@beta", secret, "--after", "1h", "--json").json()["messages"][0]["msg_id"]
    local = send(alpha, "local", secret).msg_id
    assert erase(alpha, broadcast) == erase(alpha, task) == EVERYWHERE
    assert erase(alpha, scheduled) == erase(alpha, local) == (0, {"alpha": "erased"})
    assert view(alpha, scheduled).state == view(alpha, local).state == "recalled"
    assert traces(secret, alpha, beta) == []


def test_last_is_the_sent_message_unless_another_was_read_since(fleet, worker, secret):
    (alpha, beta), (address, token) = (fleet["alpha"], fleet["beta"]), worker
    task = send(alpha, address, secret)
    take(beta, token)
    (reply,) = call(beta, "reply", token, re=task.msg_id, body=b"the answer").messages
    alpha.ok("wait", task.short)
    assert erase(alpha, "@last") == EVERYWHERE
    assert traces(secret, alpha, beta) == []
    assert alpha.ok("show", reply.short, "--body").out == b"the answer"
    wait_state(alpha, send(beta, "human@alpha", "unrelated").msg_id, "waiting")
    take(alpha, None)
    assert alpha.cli("erase", "@last").code == 2


def test_a_resting_members_last_failure_goes_too(fleet, worker, secret):
    (alpha, beta), (address, token) = (fleet["alpha"], fleet["beta"]), worker
    for text in ("first", "second", secret):
        task = send(alpha, address, text, any=True)
        take(beta, token)
        beta.ok("reply", task.short, "--failed", f"cannot use {text}", token=token)
        wait_state(alpha, task.msg_id, "ended")
    assert erase(alpha, task.short) == EVERYWHERE
    assert traces(secret, alpha, beta) == []


def test_a_failure_that_an_earlier_release_stored_goes_too(fleet, worker, secret):
    alpha = fleet["alpha"]
    task = send(alpha, worker[0], secret)
    with contextlib.closing(sqlite3.connect(alpha.paths.store, timeout=60, isolation_level=None)) as store:
        standings = json.dumps({task.gid: {"failures": 3, "detail": secret}})
        store.execute("REPLACE INTO setting VALUES ('pool-standings', ?)", (standings,))
        assert erase(alpha, task.short) == EVERYWHERE
        [(stored,)] = store.execute("SELECT value FROM setting WHERE key = 'pool-standings'")
    assert json.loads(stored) == {task.gid: {"failures": 3}}
    assert traces(secret, alpha) == []


STREAM = """
while read -r line; do
  printf '%s\\n' "$line"; printf '%s\\n' "$line" >&2
  until [ -e "$0.go" ]; do sleep 0.1; done
  echo '{"type": "result", "subtype": "success", "result": "done"}'
done
"""
COMMAND = """
text=$(cat); echo "$text"; echo "$text" >&2
until [ -e "$0.go" ]; do sleep 0.1; done
echo "$text"; "$1" -m fleettrio reply "$FLEETTRIO_MSG_ID" done
"""


@pytest.mark.parametrize("kind", ["command", "stream"])
def test_an_agents_output_is_named_during_its_turn_and_cleared_afterwards(fleet, secret, tmp_path, kind, request):
    alpha, beta = fleet["alpha"], fleet["beta"]
    (script := tmp_path / "agent").write_text(STREAM if kind == "stream" else COMMAND)
    options = ["--stream", "--harness", "claude"] * (kind == "stream")
    beta.ok("attach", "--name", kind, "--command", f"sh {script} {sys.executable}", *options)
    request.addfinalizer(lambda: beta.ok("detach", kind))  # a stream's program outlives the daemon
    wait_until("alpha lists it", lambda: alpha.agent(f"{kind}@beta"))
    task = send(alpha, f"{kind}@beta", secret)
    wait_until("it has printed the text", lambda: any(path.name.endswith("err") for path in traces(secret, beta)))
    wait_until("it works", lambda: beta.agent(f"{kind}@beta").status == "working")
    erase(alpha, task.short)
    wait_confirmed(alpha, task.msg_id)
    kept = tuple(path for host in view(alpha, task.msg_id).erased for path in host.kept)
    assert kept
    assert all(str(path).startswith(kept) for path in traces(secret, beta))
    script.with_suffix(".go").touch()
    assert "done" in alpha.ok("wait", task.short).text
    wait_until("the output is cleared", lambda: not traces(secret, alpha, beta))
    assert "done" in alpha.ok("send", f"{kind}@beta", "next", "--wait").text
