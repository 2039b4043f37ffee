"""`fleettrio history` for an agent with hooks."""

from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send, wait_state
from tests.support.e2e.hooked_agent import HookedAgent
from tests.support.hostile_corpus import HOSTILE, leaks


def history(host, *arguments, token=None):
    messages = host.ok("history", *arguments, "--json", token=token).json()["messages"]
    return [(message["from"], message["to"], message["text"]) for message in messages]


def test_automatic_reply_is_kept_and_printed_text_is_quoted(fleet, room):
    alpha, beta = fleet["alpha"], fleet["beta"]
    HookedAgent.start(room, beta, "echo", "--say", "finished")
    author = attach(alpha, "author", seen_from=beta)
    wait_until("alpha lists echo", lambda: alpha.agent("echo@beta"))
    task = send(alpha, "echo@beta", "look at it", token=author)
    wait_state(alpha, task.msg_id, "answered", token=author)
    assert history(beta, "echo")[1:] == [("echo@beta", "author@alpha", "finished")]
    send(alpha, "author", b"\n".join(HOSTILE.values())[:16_000])
    printed = alpha.ok("history", token=author).text
    assert leaks(printed) == []
    assert len([line for line in printed.split("\n") if line and not line.startswith("│ ")]) == 3
