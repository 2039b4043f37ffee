"""Pools, batches, claims, holds and history through the MCP tools, as an agent with a token."""

import json

import pytest

from fleettrio.transports.text.frame import unframe
from tests.support.e2e.calls import call, take
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.e2e.responders import new_agent, responding


@pytest.fixture
def alpha(fleet):
    return fleet["alpha"]


@pytest.fixture
def tool(alpha, request):
    """Call a tool as a new agent, and return its structured result."""
    with raw_mcp_client(alpha, new_agent(alpha, "lead")[1]) as client:
        client.initialize(getattr(request, "param", "test"))

        def tool(name, is_error=False, **arguments):
            result = client.call(name, **arguments)
            assert result.get("isError", False) is is_error, result
            return result["structuredContent"]

        yield tool


def replies(result):
    return {message["re"]: unframe(message["text"]) for message in result["messages"]}


def test_batch_to_a_pool_on_another_host_returns_every_reply(fleet, alpha, tool):
    _, worker = new_agent(fleet["beta"], seen_from=alpha, role="crew")
    with responding(fleet["beta"], worker):
        result = tool("fleet_send", to="role:crew", any=True, texts=["a", "", "c", "d"], wait="answer")
    assert [replies(result).get(entry) for entry in result["batch"]] == ["A", None, "C", "D"]
    assert (result["sent"], "next" in result) == ([], False)


@pytest.mark.parametrize("tool", ["codex"], indirect=True)
def test_batch_that_exceeds_a_page_continues_with_poll(alpha, tool):
    name, worker = new_agent(alpha)
    with responding(alpha, worker):
        result = tool("fleet_send", to=name, texts=[f"job {n}" for n in range(50)], wait="answer")
        ids, found = result["batch"], replies(result)
        while "next" in result:
            assert len(json.dumps(result, ensure_ascii=False).encode()) < 10_000
            result = tool("fleet_poll", re=[each for each in ids if each not in found], all=True)
            found |= replies(result)
    assert [found[each] for each in ids] == [f"JOB {n}" for n in range(50)]


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"to": "human"}, "empty"),
        ({"to": "human", "text": "a", "texts": ["b"]}, "usage"),
        ({"to": "human, nobody", "texts": ["b"]}, "usage"),
        ({"to": "human", "texts": ["b"] * 51}, "usage"),
        ({"to": "role:nobody", "any": True, "texts": ["b"]}, "no-such-recipient"),
    ],
)
def test_invalid_batch_sends_nothing(tool, arguments, reason):
    assert tool("fleet_send", is_error=True, **arguments)["reason"] == reason
    assert tool("fleet_read")["messages"] == []


def test_winner_of_a_claim_ends_the_wait(alpha, tool):
    (name, winner), (_, loser) = (new_agent(alpha, role="rival") for _ in range(2))
    with responding(alpha, winner):
        result = tool("fleet_send", to="role:rival", claim="job", text="a", wait="answer")
    assert ([*replies(result).values()], "next" in result) == (["A"], False)
    assert [entry["to"] for entry in result["sent"]] == [f"{name}@alpha"]
    assert take(alpha, loser, 0) == []
    assert "not_delivered" not in tool("fleet_poll", wait_s=0)


def test_hold_ends_the_call(fleet, alpha, tool):
    name, worker = new_agent(fleet["beta"], seen_from=alpha)
    call(fleet["beta"], "pause", target=name)
    with responding(fleet["beta"], worker):
        result = tool("fleet_send", to=name, text="a", wait="answer")
        (entry,) = result["sent"]
        assert (result["held"], entry["state"], "operator of beta" in entry["says"]) == ([entry["id"]], "held", True)
        assert tool("fleet_poll", re=result["held"])["held"] == result["held"]
        call(fleet["beta"], "resume", target=name)
        while "held" in result:
            result = tool("fleet_poll", re=[entry["id"]])
    assert replies(result) == {entry["id"]: "A"}


@pytest.mark.parametrize("tool", ["codex"], indirect=True)
def test_history_has_both_sides_and_pages(alpha, tool):
    (name, worker), long = new_agent(alpha), "needle " + "文" * 5_000
    with responding(alpha, worker):
        for text in (long, *"abcde"):
            tool("fleet_send", to=name, text=text, wait="answer")
    newest = tool("fleet_read", agent=name)
    older = tool("fleet_read", agent=name, before=int(newest["next"].rpartition("=")[2]))
    assert [unframe(each["text"])[0] for each in older["messages"] + newest["messages"]] == [*"nNaAbBcCdDeE"]
    found = tool("fleet_read", search="NEEDLE")
    assert len(json.dumps(found, ensure_ascii=False).encode()) < 10_000
    sent, _ = found["messages"]
    text = unframe(sent["text"])
    while len(text) < len(long):
        text += unframe(tool("fleet_read", id=sent["id"], offset=len(text))["text"])
    assert text == long
