"""Background work in the `stream-json` records of Claude Code 2.1.358."""

import json

import pytest

from fleettrio.acp.sdk_records import SdkRecords
from fleettrio.core.model.work_kinds import COMMAND, SUBAGENT
from fleettrio.integrations.harnesses.stream_work import StreamWork, ends_nothing, is_unprompted
from fleettrio.integrations.harnesses.work import WorkReport

INIT = {"type": "system", "subtype": "init"}
TOOL_RESULT = {"type": "user", "parent_tool_use_id": None, "tool_use_result": {}}
RESULT = {"type": "result", "result": "text", "num_turns": 1}
UNPROMPTED = RESULT | {"origin": {"kind": "task-notification"}}
SHELL = {"task_id": "b1", "task_type": "local_bash"}
AGENT = {"task_id": "a1", "task_type": "local_agent"}


def listed(*tasks):
    return {"type": "system", "subtype": "background_tasks_changed", "tasks": list(tasks)}


def began(task):
    return {"type": "system", "subtype": "task_started", **task}


def ended(task, status="completed"):
    return {"type": "system", "subtype": "task_notification", "task_id": task["task_id"], "status": status}


def reports(work, *records, in_turn=True):
    for record in records:
        work.observe(record, in_turn=in_turn)
    return work.take()


@pytest.mark.parametrize(("told", "starts_turn"), [(INIT, True), (TOOL_RESULT, False)])
def test_work_ends_when_the_model_is_told(told, starts_turn):
    work = StreamWork()
    assert reports(work, listed(SHELL), began(SHELL), TOOL_RESULT) == (WorkReport(started={"b1": COMMAND}),)
    assert reports(work, ended(SHELL), listed(), TOOL_RESULT | {"parent_tool_use_id": "toolu_1"}) == ()
    assert (work.running(), work.may_start_turn) == (frozenset(), True)
    assert reports(work, told) == (WorkReport(ended=("b1",), starts_turn=starts_turn),)
    assert not work.may_start_turn


def test_only_work_that_is_seen_to_enter_the_background_counts():
    work, watcher = StreamWork(), {"task_id": "w1", "task_type": "local_bash", "ambient": True}
    assert reports(work, listed(AGENT, watcher), began(watcher), began(SHELL)) == ()
    assert reports(work, listed(AGENT, watcher, SHELL)) == (WorkReport(started={"b1": COMMAND}),)


def test_a_subagent_goes_on_while_its_command_runs():
    work, child = StreamWork(), SHELL | {"parent_task_id": "a1"}
    started = reports(work, listed(AGENT), began(AGENT), listed(AGENT, child), began(child))
    assert started == (WorkReport(started={"a1": SUBAGENT}),)
    interim = reports(work, ended(AGENT), listed(child), INIT)
    assert interim == (WorkReport(started={"a1": COMMAND}, interim=("a1",), starts_turn=True),)
    assert "a1" in work.running()


def test_work_that_is_stopped_between_turns_ends_at_once():
    assert reports(StreamWork(), ended(SHELL, "stopped"), in_turn=False) == (WorkReport(ended=("b1",)),)


def test_a_result_belongs_to_the_message_that_joined_its_turn():
    results = RESULT, UNPROMPTED, UNPROMPTED | {"user_message_uuid": "u"}, UNPROMPTED | {"num_turns": 0}
    assert [is_unprompted(result) for result in results] == [False, True, False, True]
    assert [ends_nothing(result) for result in results] == [False, False, False, True]


def test_the_adapter_reports_a_prompts_result_before_the_turn_that_follows(capfd):
    records = SdkRecords()
    records.observe(RESULT, in_turn=True)
    records.observe(INIT, in_turn=True)
    records.observe(UNPROMPTED, in_turn=False)
    assert (capfd.readouterr().out, records.is_in_next_turn) == ("", True)
    records.release()
    lines = [json.loads(line)["record"] for line in capfd.readouterr().out.splitlines()]
    assert lines == [INIT, {"type": "result", "result": "text"}]


def test_a_turn_is_expected_for_ended_work_until_it_starts_or_is_overdue(monkeypatch):
    ended = {"type": "system", "subtype": "task_notification", "task_id": "job"}
    clock = "fleettrio.integrations.harnesses.stream_work.monotonic"
    monkeypatch.setattr(clock, lambda: 100.0)
    work = StreamWork()
    work.observe(ended, in_turn=True)
    monkeypatch.setattr(clock, lambda: 200.0)
    assert not work.expects_turn
    work.observe({"type": "result"}, in_turn=True)
    assert work.expects_turn
    work.observe({"type": "system", "subtype": "init"}, in_turn=True)
    assert not work.expects_turn
