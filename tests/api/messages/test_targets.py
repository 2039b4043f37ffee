"""A request goes to the recipient, question or key that its caller meant, or is refused."""

import re
import secrets

import pytest

import fleettrio
from fleettrio.client.connection import CallFailed
from fleettrio.schema import Confirm, Pull
from fleettrio.schema.asks import Answer, Ask
from tests.support.e2e.calls import attach, call, inbox, send, take, view, wait_state
from tests.support.e2e.mcp_clients import raw_mcp_client


@pytest.fixture
def host(fleet):
    return fleet["alpha"]


def new_agent(host):
    name = f"a{secrets.token_hex(3)}"
    return name, attach(host, name)


def put_question(asker, listener, to, timeout_s):
    """Ask a question, have the listener fetch it, and return its id."""
    listener.call("pull", Pull(listen=True))
    asker.call("ask", Ask(to=to, body=b"which port?", timeout_s=timeout_s, limit_s=0))
    pulled = listener.call("pull", Pull(wait_s=50, listen=True))
    listener.call("confirm", Confirm(pulled.cursor))
    (question,) = pulled.messages
    return question.msg_id


def test_late_answer_to_the_last_question_is_not_given_to_an_older_one(host):
    (name, token), (_, first_token), (_, second_token) = new_agent(host), new_agent(host), new_agent(host)
    send(host, name, "an older message")
    take(host, token)
    with host.client(token) as listener, host.client(first_token) as first, host.client(second_token) as second:
        older = put_question(first, listener, name, 600)
        newer = put_question(second, listener, name, 0.5)
        wait_state(host, newer, "expired", token=token)

        def refusal():
            with pytest.raises(CallFailed) as refused:
                listener.call("answer", Answer("@last", b"4711"))
            return refused.value.reason, refused.value.exit_code

        assert refusal() == ("too-late", 4)
        assert view(host, older, token).state == "held", "it is still open"
        listener.call("answer", Answer(older, b"80"))
        assert refusal() == ("too-late", 4), "answering the older question does not make it the last"

        newest = put_question(second, listener, name, 600)
        (answer,) = listener.call("answer", Answer("@last", b"4711")).messages
        assert answer.re == newest


def test_compat_reply_goes_only_to_the_agent_that_it_names(host):
    (name, token), (lead, lead_token), (other, other_token) = new_agent(host), new_agent(host), new_agent(host)
    send(host, name, "a task", token=lead_token)
    take(host, token)
    with raw_mcp_client(host, token, "--names", "compat") as client:
        client.initialize()
        refused = client.call("msg_send", kind="reply", to=other, body="for the other")
        client.call("msg_send", kind="reply", to=lead, body="done")
    assert refused["structuredContent"]["reason"] == "usage"
    assert [message.body for message in take(host, lead_token)] == [b"done"]
    assert not inbox(host, other_token)


def test_pull_by_id_does_not_ignore_the_sender(host):
    (name, token), (other, _) = new_agent(host), new_agent(host)
    msg_id = send(host, name, "from the operator").msg_id
    with pytest.raises(CallFailed) as refused:
        call(host, "pull", token, id=msg_id, sender=other)
    assert refused.value.reason == "usage"


def test_python_reply_to_a_question_refuses_a_recipient(host):
    (name, token), (_, asker_token) = new_agent(host), new_agent(host)
    with host.client(token) as listener, host.client(asker_token) as asker:
        listener.call("pull", Pull(listen=True))
        asker.call("ask", Ask(to=name, body=b"which port?", limit_s=0))
        with fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=token) as client:
            question = client.receive(50)
            with pytest.raises(TypeError, match=r"\bto$"):
                question.reply("4711", to="human")


@pytest.mark.parametrize("method", ["claim", "send"])
def test_hint_for_a_key_with_a_colon_gives_a_key_that_works(host, method):
    name, token = new_agent(host)
    key = f"issue:#{method}"

    def use(key):
        if method == "claim":
            return call(host, "claim", token, key=key)
        send(host, name, "fix it", claim=key)
        return take(host, token)

    with pytest.raises(CallFailed) as refused:
        use(key)
    assert (refused.value.reason, refused.value.exit_code) == ("no-such-host", 2)
    use(re.search("'(.*)'", refused.value.hint)[1])
    holders = {claim.key: claim.holder for claim in call(host, "claims").claims}
    assert holders[key] == f"{name}@alpha"
