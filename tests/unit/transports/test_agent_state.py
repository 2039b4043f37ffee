"""Combining sources of agent state: the newest harness report overrides the screen, and blocked overrides all."""

import json
import os
from typing import TYPE_CHECKING

import pytest

from fleettrio.ids import Gid, WallMs
from fleettrio.integrations.harnesses import integration_of
from fleettrio.testing.agents.records import Transcript
from fleettrio.transports.agent_state import AgentStateTracker
from fleettrio.transports.base import AgentState

if TYPE_CHECKING:
    from pathlib import Path

GID = Gid("beta.w1")
IDLE, WORKING, BLOCKED, GONE, UNKNOWN = (
    AgentState.IDLE,
    AgentState.WORKING,
    AgentState.BLOCKED,
    AgentState.GONE,
    AgentState.UNKNOWN,
)


def at(ms: int) -> WallMs:
    return WallMs(ms)


class Agent:
    """A state tracker for one agent that has a session file."""

    def __init__(self, folder: Path) -> None:
        self.tracker = AgentStateTracker()
        self._file = folder / "77.json"
        self.tracker.set_session_file(GID, "s1", self._file, integration_of("claude").session_file)

    def file(self, status: str, ms: int, session: str = "s1") -> None:
        fields = {"pid": 77, "sessionId": session, "status": status, "statusUpdatedAt": ms, "newer": [1]}
        self._file.write_text(json.dumps(fields))
        self.tracker.read_file(GID)

    def hook(self, state: AgentState, ms: int) -> None:
        self.tracker.record_hook(GID, state, at(ms))

    def judge(self, seen: AgentState, ms: int) -> AgentState:
        return self.tracker.resolve(GID, seen, at(ms))


@pytest.fixture
def agent(tmp_path: Path) -> Agent:
    return Agent(tmp_path)


def test_screen_decides_without_a_harness_report(agent: Agent) -> None:
    assert [agent.judge(seen, 0) for seen in AgentState] == list(AgentState)
    assert agent.tracker.not_ready(GID, "idle") is None


def test_newer_of_hook_and_session_file_wins(agent: Agent) -> None:
    agent.hook(WORKING, 1000)
    agent.file("idle", 500)
    assert agent.judge(IDLE, 1100) is WORKING

    agent.file("idle", 2000)
    assert agent.tracker.reported_state(GID) is IDLE


def test_agent_is_idle_only_once_the_end_of_its_turn_is_reported(agent: Agent) -> None:
    agent.hook(WORKING, 1000)
    agent.file("idle", 2000)
    assert (agent.judge(IDLE, 2100), agent.tracker.not_ready(GID, "now").state) == (WORKING, WORKING)
    assert agent.tracker.ended_silently(GID, at(5000))
    assert (agent.judge(IDLE, 5000), agent.tracker.not_ready(GID, "idle")) == (IDLE, None)


def test_idle_hook_that_precedes_the_end_of_the_turn_releases_no_message(agent: Agent) -> None:
    agent.tracker.record_early_idle(GID, at(1000))
    assert (agent.judge(IDLE, 1100), agent.tracker.not_ready(GID, "idle").state) == (WORKING, WORKING)
    agent.hook(IDLE, 1200)
    assert (agent.judge(IDLE, 1300), agent.tracker.not_ready(GID, "idle")) == (IDLE, None)


def test_interrupt_ends_the_wait_for_a_report_on_the_turn(agent: Agent) -> None:
    agent.tracker.record_early_idle(GID, at(1000))
    agent.tracker.record_interrupt(GID, "turn", IDLE, at(1100))
    assert (agent.judge(IDLE, 1100), agent.tracker.not_ready(GID, "idle")) == (IDLE, None)


def test_agent_that_waits_to_retry_is_working_whatever_its_screen_shows(agent: Agent) -> None:
    agent.hook(WORKING, 1000)
    agent.tracker.record_retry(GID, at(600_000))
    assert [agent.judge(IDLE, ms) for ms in (2000, 600_000, 700_000)] == [WORKING, WORKING, IDLE]


@pytest.mark.parametrize("seen", [IDLE, UNKNOWN, BLOCKED])
def test_blocked_state_from_any_source_prevents_typing(agent: Agent, seen: AgentState) -> None:
    agent.hook(BLOCKED, 1000)
    assert agent.judge(seen, 60_000) is BLOCKED
    objection = agent.tracker.not_ready(GID, "now")
    assert objection is not None
    assert objection.state is BLOCKED

    agent.hook(IDLE, 70_000)
    assert agent.judge(BLOCKED, 70_100) is BLOCKED
    agent.file("waiting", 71_000)
    assert agent.judge(IDLE, 71_100) is BLOCKED


def test_working_agent_accepts_only_when_now(agent: Agent) -> None:
    agent.hook(WORKING, 1000)

    assert agent.tracker.not_ready(GID, "idle") is not None
    assert agent.tracker.not_ready(GID, "turn") is not None
    assert agent.tracker.not_ready(GID, "now") is None


def test_turn_ended_only_in_the_session_file_is_reported_once(agent: Agent) -> None:
    agent.hook(WORKING, 1000)
    agent.file("busy", 1100)
    assert not agent.tracker.ended_silently(GID, at(5000))
    agent.file("idle", 5000)
    assert not agent.tracker.ended_silently(GID, at(5500))  # the stop hook may still be about to run
    assert agent.tracker.in_turns() == [GID]

    assert agent.tracker.ended_silently(GID, at(7100))
    assert not agent.tracker.ended_silently(GID, at(7200))
    assert agent.tracker.in_turns() == []


def test_a_turn_that_a_hook_ended_was_not_interrupted(agent: Agent) -> None:
    agent.hook(WORKING, 1000)
    agent.hook(IDLE, 4000)
    agent.file("idle", 4100)

    assert not agent.tracker.ended_silently(GID, at(60_000))


def test_persistently_idle_screen_overrides_a_working_report(agent: Agent) -> None:
    agent.hook(WORKING, 0)
    for ms in range(0, 30_000, 500):
        assert agent.judge(IDLE, ms) is WORKING
    assert agent.judge(IDLE, 31_000) is IDLE
    assert agent.judge(UNKNOWN, 31_500) is WORKING


def test_session_end_report_briefly_overrides_an_idle_screen(agent: Agent) -> None:
    agent.hook(GONE, 1000)
    assert agent.judge(IDLE, 2000) is GONE
    assert agent.judge(IDLE, 7000) is IDLE
    agent.hook(WORKING, 8000)
    assert agent.judge(GONE, 8100) is GONE


def test_unreadable_session_file_is_ignored(agent: Agent, tmp_path: Path) -> None:
    agent.hook(IDLE, 1000)
    for text in ("", "[", "[1]", '{"status": "busy"}', '{"status": 3, "statusUpdatedAt": 9000}', "[" * 100_000):
        (tmp_path / "77.json").write_text(text)
        agent.tracker.read_file(GID)
        assert agent.judge(IDLE, 9100) is IDLE
    agent.file("busy", 9000, session="another")
    assert agent.judge(IDLE, 9100) is IDLE
    (tmp_path / "77.json").unlink()
    os.mkfifo(tmp_path / "77.json")
    agent.tracker.read_file(GID)
    assert agent.judge(IDLE, 9100) is IDLE


def test_stale_working_report_stops_blocking_delivery():
    tracker = AgentStateTracker()
    tracker.record_hook(GID, WORKING, at(1_000))
    tracker.resolve(GID, IDLE, at(2_000))
    assert tracker.not_ready(GID, "idle")
    tracker.resolve(GID, IDLE, at(40_000))
    assert not tracker.not_ready(GID, "idle")
    tracker.record_hook(GID, WORKING, at(41_000))
    assert tracker.not_ready(GID, "idle")


@pytest.mark.parametrize(
    ("payload", "expected"),
    [
        ({"type": "task_complete", "last_agent_message": None, "error": {"message": "400"}}, ("t1", "error", None)),
        ({"type": "task_complete", "last_agent_message": "answer"}, ("t1", "done", "answer")),
        ({"type": "turn_aborted"}, ("t1", "interrupt", None)),
        ({"type": "task_started"}, None),
        ({"type": "task_complete", "last_agent_message": 7}, None),
    ],
)
def test_codex_rollout_ends_a_turn_that_ran_no_hook(tmp_path, payload, expected):
    tracker, path = AgentStateTracker(), tmp_path / "rollout.jsonl"
    line = {"timestamp": "1970-01-01T00:00:02.000Z", "type": "event_msg", "payload": payload | {"turn_id": "t1"}}
    path.write_text("{}\n" + json.dumps(line, separators=(",", ":")) + '\n{"half')
    tracker.record_hook(GID, WORKING, at(1_000))
    tracker.set_session_file(GID, "s", path, integration_of("codex").session_file)
    tracker.read_file(GID)
    end = tracker.ended_silently(GID, at(5_000))
    assert (end and (end.turn, end.how, end.output)) == expected


@pytest.mark.parametrize("listed_at", [3, None])
def test_delivery_waits_for_the_tools_for_a_limited_time(listed_at):
    tracker = AgentStateTracker(tools_wait_s=10)
    waited = [now for now in range(20) if tracker.awaits_tools(GID, now >= (listed_at or 99), now)]
    assert waited == list(range(4 if listed_at else 10))


def test_interrupt_is_read_from_the_transcript_while_the_session_stays_busy(tmp_path: Path) -> None:
    (tmp_path / "sessions").mkdir()
    agent, transcript = Agent(tmp_path / "sessions"), Transcript(tmp_path / "projects", "s1", "/work")
    agent.file("busy", 1_000)
    transcript.user("[Request interrupted by user]")
    has_ended = agent.tracker.watch_turn_end(GID)
    transcript.assistant("[Request interrupted by user]")
    transcript.user("[Request interrupted by user] is a line that I would like to have explained. " * 2)
    assert not has_ended()
    transcript.user("[Request interrupted by user for tool use]")
    assert has_ended()
    agent.tracker.record_interrupt(GID, "t1", IDLE, at(2_000))
    assert agent.judge(IDLE, 2_000) is WORKING


def test_idle_session_file_ends_only_a_turn_that_has_begun(tmp_path: Path) -> None:
    agent = Agent(tmp_path)
    agent.file("idle", 1_000)
    has_ended = agent.tracker.watch_turn_end(GID)
    assert not has_ended()
    agent.hook(WORKING, 2_000)
    assert not has_ended()
    agent.file("idle", 3_000)
    assert has_ended()
