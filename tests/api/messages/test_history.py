"""`fleettrio history` and the kept text of sent messages, as agents on two hosts use them."""

import pytest

from tests.support.e2e.calls import attach, call, send, take, wait_state
from tests.support.in_process import InProcessFleet

TASK = "Please review the Straße module.\n" + "It has many lines. " * 20 + "会議は明日"


def history(host, *arguments, token=None):
    messages = host.ok("history", *arguments, "--json", token=token).json()["messages"]
    return [(message["from"], message["to"], message["text"]) for message in messages]


def test_both_hosts_show_the_whole_conversation(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead, worker = attach(alpha, "lead", seen_from=beta), attach(beta, "worker", seen_from=alpha)
    stranger = attach(alpha, "stranger")
    task = send(alpha, "worker@beta", TASK, token=lead)
    take(beta, worker)
    with alpha.client(lead) as client:
        client.call("pull", {"listen": True, "id": "none"})  # a question fails unless its recipient listens
        asking = beta.popen("ask", "lead@alpha", "which branch?", token=worker)
        (question,) = client.call("wait", {"ids": [task.msg_id]}).questions
        client.call("answer", {"id": question.msg_id, "body": b"main"})
    asking.communicate()
    assert asking.returncode == 0
    call(beta, "reply", worker, re=task.msg_id, body=b"looks good")
    wait_state(alpha, task.msg_id, "answered", token=lead)

    out, back = ("lead@alpha", "worker@beta"), ("worker@beta", "lead@alpha")
    conversation = [(*out, TASK), (*back, "which branch?"), (*out, "main"), (*back, "looks good")]
    assert history(alpha, "worker", token=lead) == history(beta, "--since", "1h", token=worker) == conversation
    assert history(alpha, "--search", "STRASSE 会議") == conversation[:1]
    assert history(alpha, token=stranger) == []
    assert alpha.ok("show", task.short, "--body", token=lead).out == TASK.encode()
    newest = beta.ok("history", "--trace", task.short, "--limit", "1", "--json").json()
    assert ([message["text"] for message in newest["messages"]], newest["more"]) == (["looks good"], True)


@pytest.mark.parametrize("arguments", [("--since", "soon"), ("--search", " "), ("--limit", "-1")])
def test_invalid_option_is_a_usage_error(fleet, arguments):
    assert fleet["alpha"].cli("history", *arguments).code == 2


def test_without_keep_sent_only_the_recipient_has_the_text():
    with InProcessFleet("alpha", "beta", more="[timers]\nbeat_s = 0.5\n[store]\nkeep_sent = false\n") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        worker = attach(beta, "worker", seen_from=alpha)
        task = send(alpha, "worker@beta", TASK)
        take(beta, worker)
        assert (history(alpha), history(beta)) == ([], [("human@alpha", "worker@beta", TASK)])
        assert alpha.cli("show", task.short, "--body").code == 3
        assert alpha.cli("send", "--retry", task.short).code == 2
        alpha.stop()
        assert alpha.rows("SELECT body FROM bus") == []
