"""What a lead that polls learns from the tools about its tasks."""

import contextlib
import re
import types

import pytest

from fleettrio.daemon.mcp.formatting import POLL_AGAIN
from fleettrio.transports.text.frame import unframe
from tests.support.e2e.calls import call, send, take
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.e2e.responders import new_agent

TEXTS = [f"review file {number}" for number in range(8)]


@pytest.fixture
def alpha(fleet):
    return fleet["alpha"]


@contextlib.contextmanager
def tools(host, token):
    """Yield a function that returns a tool's structured result, with its text as `shown`."""
    with raw_mcp_client(host, token) as client:
        client.initialize()

        def tool(name, **arguments):
            result = client.call(name, **arguments)
            return {**result["structuredContent"], "shown": result["content"][0]["text"]}

        yield tool


@pytest.fixture
def lead(alpha):
    with tools(alpha, new_agent(alpha, "lead")[1]) as tool:
        yield tool


@pytest.fixture
def worker(alpha):
    name, token = new_agent(alpha, "w")

    def reply(task, text="No problems found.", **more):
        return call(alpha, "reply", token, re=task, body=text.encode(), **more)

    return types.SimpleNamespace(name=name, token=token, reply=reply, take=lambda: take(alpha, token))


def test_replies_name_their_tasks_in_few_characters(lead, worker):
    ids = lead("fleet_send", to=worker.name, texts=TEXTS)["batch"][::-1]
    worker.take()
    for task in ids:
        worker.reply(task)
    result = lead("fleet_poll")
    assert re.findall(r"answers (\w{8})", result["shown"]) == ids
    assert [unframe(each["text"]) for each in result["messages"]] == ["No problems found."] * 8
    assert all(f"end of {each['id']} " in each["text"].splitlines()[-1] for each in result["messages"])
    assert result["shown"].count("permissions") == 1
    assert len(result["shown"]) <= 943
    assert POLL_AGAIN not in result["next"]
    assert re.findall(r"\d+", lead("fleet_poll", re=ids, all=True)["total"]) == ["8", "8", "0"]


def test_long_reply_starts_with_a_small_page(lead, worker):
    lead("fleet_send", to=worker.name, text="log?")
    worker.reply(worker.take()[0].msg_id, "a line of the log\n" * 4_000)
    assert len(lead("fleet_poll")["shown"]) < 17_000


def test_held_tasks_give_their_reason_once_and_end_the_polling(alpha, lead, worker):
    call(alpha, "pause", target=worker.name)
    sent = lead("fleet_send", to=worker.name, texts=TEXTS)
    polled = lead("fleet_poll", wait_s=0)
    assert [each["shown"].count("fleettrio resume") for each in (sent, polled)] == [1, 1]
    assert (polled["held"], POLL_AGAIN in polled["next"]) == (sent["batch"], False)
    call(alpha, "resume", target=worker.name)
    assert POLL_AGAIN in lead("fleet_poll", wait_s=0)["next"]


def test_list_has_only_the_callers_open_and_failed_tasks(alpha, lead, worker):
    sent = lead("fleet_send", to=worker.name, texts=TEXTS[:5])
    done, failed, unread, running, cancelled = sent["batch"]
    lead("fleet_cancel", id=cancelled)
    send(alpha, worker.name)
    worker.take()
    worker.reply(done)
    lead("fleet_poll")
    worker.reply(failed, failed=True)
    worker.reply(unread)
    listed = lead("fleet_trace")["sent"]
    assert [(each["id"], each["begins"], "last_activity" in each, each.get("key")) for each in listed] == [
        (unread, TEXTS[2], False, None),
        (running, TEXTS[3], True, None),
        (failed, TEXTS[1], False, sent["key"]),
    ]
    assert "last_activity" in lead("fleet_trace", id=running)["messages"][0]
    rerun = {"to": worker.name, "key": sent["key"], "rerun_failed": True}
    lead("fleet_send", **rerun)
    assert [message.body.decode() for message in worker.take()] == [TEXTS[1]]
    assert lead("fleet_trace")["tasks"] == {"open": 3, "failed": 0}
    assert lead("fleet_send", **rerun)["reason"] == "nothing-to-rerun"


def test_long_lists_have_a_count_and_a_trace_starts_with_its_message(alpha, lead, worker):
    send(alpha, lead("fleet_list")["you"])
    lead("fleet_poll")
    batches = [lead("fleet_send", to=worker.name, texts=[f"{part}{n}" for n in range(35)]) for part in "abc"]
    newest = batches[-1]["batch"][-1]
    assert lead("fleet_trace")["more"] == 5
    assert lead("fleet_trace", offset=100)["sent"][-1]["id"] == newest
    reply = worker.reply(newest).messages[0].short
    traced = lead("fleet_trace", id=newest)
    assert ([each["id"] for each in traced["messages"]], traced["more"]) == ([newest, reply], 105)
    assert lead("fleet_trace", id=traced["trace"], offset=50)["more"] == 7


def test_correction_that_comes_too_late_tells_both_sides(alpha, lead, worker):
    lead("fleet_send", to=worker.name, text="one")
    in_time = lead("fleet_send", to=worker.name, text="two", supersedes="@last")
    (old,) = worker.take()
    assert "supersedes" in lead("fleet_cancel", id=old.short)["hint"]
    late = lead("fleet_send", to=worker.name, text="three", supersedes="@last")
    assert ("warnings" in in_time, old.short in late["warnings"][0]) == (False, True)
    (new,) = worker.take()
    assert old.short in call(alpha, "framed", worker.token, id=new.msg_id).text
    worker.reply(new.msg_id)
    (reply,) = lead("fleet_poll")["messages"]
    assert "fleet_send" in lead("fleet_reply", id=reply["id"], text="and four")["warnings"][0]


def test_polling_worker_can_ask_a_sender_that_is_not_in_a_call(alpha, lead, worker):
    lead("fleet_send", to=worker.name, text="paint it")
    send(alpha, worker.name, "sell it")
    with tools(alpha, worker.token) as tool:
        senders = [message["from"] for message in tool("fleet_poll")["messages"]]
        asked = {to.startswith("lead"): tool("fleet_ask", to=to, text="how?", wait_s=0)["sent"][0] for to in senders}
        (question,) = lead("fleet_poll", wait_s=0)["messages"]
        lead("fleet_answer", id=question["id"], text="red")
        call(alpha, "answer", id=asked[False]["id"], body=b"dear")
        answers = [tool("fleet_poll", re=[asked[is_lead]["id"]])["messages"][0] for is_lead in (True, False)]
    assert [unframe(answer["text"]) for answer in answers] == ["red", "dear"]


def fail_next(worker):
    (task,) = worker.take()
    worker.reply(task.msg_id, failed=True)
    return task.short


@pytest.mark.parametrize("by_key", [True, False])
def test_failed_task_can_be_repeated_but_not_endlessly(lead, worker, by_key):
    pool = {"to": worker.name, "any": True}
    again = {"key": "z", "rerun_failed": True} if by_key else {"text": "never"}
    lead("fleet_send", **pool, texts=["never"], key="z")
    for _ in range(26):
        fail_next(worker)
        lead("fleet_send", **pool, **again)
    (held,) = lead("fleet_poll", wait_s=0)["held"]
    assert held in lead("fleet_send", **pool, text="other")["shown"]
    lead("fleet_cancel", id=held)
    assert [task.body for task in worker.take()] == [b"other"]


@pytest.mark.parametrize("key", ["job", "job-1"])
def test_single_task_is_rerun_with_the_listed_pool_and_key(lead, worker, key):
    lead("fleet_send", to=worker.name, any=True, text="one", key=key)
    fail_next(worker)
    (listed,) = lead("fleet_trace")["sent"]
    assert listed["key"] == key
    lead("fleet_send", to=listed["pool"], any=True, key=key, rerun_failed=True)
    assert [task.body for task in worker.take()] == [b"one"]
    assert lead("fleet_trace")["tasks"] == {"open": 1, "failed": 0}


def test_failed_task_is_cleared_by_replacing_or_cancelling_it(lead, worker):
    lead("fleet_send", to=worker.name, text="one", key="k")
    assert "warnings" not in lead("fleet_send", to=worker.name, text="two", supersedes=fail_next(worker))
    assert lead("fleet_cancel", id=fail_next(worker))["cleared"]
    assert lead("fleet_trace")["tasks"] == {"open": 0, "failed": 0}
    assert lead("fleet_send", to=worker.name, key="k", rerun_failed=True)["reason"] == "nothing-to-rerun"


def test_pool_without_members_ends_the_polling(alpha, lead, worker):
    _, queued = lead("fleet_send", to=worker.name, any=True, texts=TEXTS[:2])["batch"]
    call(alpha, "detach", name=worker.name, forget=True)
    step = lead("fleet_poll", wait_s=0)["next"]
    assert ("fleet_spawn" in step, POLL_AGAIN in step) == (True, False)
    assert "fleet_spawn" in lead("fleet_poll", re=[queued], wait_s=0)["next"]


def test_refused_batch_names_tool_arguments(lead, worker):
    assert "any=true" in lead("fleet_send", to=worker.name, texts=TEXTS, attempts=2)["hint"]


def test_list_has_a_profile_that_was_just_added(alpha, lead):
    file = alpha.paths.config_file
    before = file.read_text()
    file.write_text(f'{before}\n[[profile]]\nname = "added"\nruntime = "process"\nroots = ["/"]\ncommand = ["cat"]\n')
    try:
        assert any("added" in host.get("profiles", ()) for host in lead("fleet_list")["hosts"])
    finally:
        file.write_text(before)
        lead("fleet_list")
