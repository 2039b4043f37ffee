"""Agents with hooks: delivery timing, automatic replies, wake-ups and hook failures."""

import itertools
import json
from collections.abc import Iterator

import pytest

from fleettrio.schema import Hook, MessageView
from fleettrio.states import via_label
from fleettrio.testing.agents.agent import MAX_WAKES
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import HOOK_PATIENCE, Host
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import FOREIGN_OPERATOR
from tests.support.e2e.calls import attach, call, inbox, send, view, wait_injected, wait_state, wait_status_text
from tests.support.e2e.hooked_agent import HookedAgent, wait_unanswered


@pytest.fixture(scope="module")
def host(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "alpha", env=room.env) as fleet:
        yield fleet["alpha"]


@pytest.fixture(scope="module")
def lead(host: Host) -> str:
    """Attach the pull agent that sends the tasks, and return its token."""
    return attach(host, "lead")


@pytest.fixture(autouse=True)
def _detach_agents(host: Host) -> Iterator[None]:
    """Detach the test's agents, whose panes the daemon would otherwise keep polling."""
    yield
    for agent in host.status().fleet.agents:
        if agent.wakes:
            call(host, "detach", name=agent.name)


def replies(host: Host, lead: str, short: str) -> list[MessageView]:
    """Return the replies to message `short` in the lead's inbox."""
    return [message for message in inbox(host, lead) if (message.re or "").endswith(short)]


# --- delivery with a prompt


@pytest.mark.parametrize("kind", ["claude", "codex"])
def test_queued_message_is_added_to_prompt_and_confirmed_by_transcript(host, room, lead, kind):
    name = f"prompted-{kind}"
    agent = HookedAgent.start(room, host, name, "--draft", "half a thought", "--hold", kind=kind, wake_hooks=False)
    short = send(host, name, "please look at it", token=lead).short
    wait_status_text(host, short, "draft")

    agent.key("Enter")
    (seen,) = agent.wait_saw("please look at it")
    agent.wait_turns(1)
    assert seen["name"] == "UserPromptSubmit"
    assert agent.turns() == ["half a thought"]
    wait_injected(host, short)


def test_message_added_to_prompt_that_another_hook_blocks_is_unconfirmed(host: Host, room: TmuxRoom, lead: str) -> None:
    blocking_hook = json.dumps({"hooks": {"UserPromptSubmit": [{"hooks": [{"type": "command", "command": "exit 2"}]}]}})
    agent = HookedAgent.start(room, host, "stopped", "--draft", "x", "--settings", blocking_hook, wake_hooks=False)
    short = send(host, "stopped", "it got lost", token=lead).short
    wait_status_text(host, short, "draft")

    agent.key("Enter")
    wait_until("the prompt is blocked", lambda: agent.events("refused"))

    wait_state(host, short, "unconfirmed")
    agent.type("another")
    wait_until("the second prompt is blocked", lambda: len(agent.events("refused")) == 2)
    assert agent.saw("it got lost") == []
    assert view(host, short).state == "unconfirmed"


def test_lost_hook_output_is_unconfirmed_and_not_redelivered(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "lossy", "--draft", "x", "--lose", "UserPromptSubmit", wake_hooks=False)
    short = send(host, "lossy", "killed after printing", token=lead).short
    wait_status_text(host, short, "draft")

    agent.key("Enter")
    agent.wait_turns(1)

    wait_state(host, short, "unconfirmed")
    agent.type("next")
    agent.wait_turns(2)
    assert agent.saw("killed after printing") == []


def test_queued_prompt_gets_no_messages_because_it_can_be_withdrawn(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "queuer", "--hold", wake_hooks=False)
    agent.type("begin")
    agent.wait_turns(1)
    short = send(host, "queuer", "for later", token=lead).short
    agent.type("queued")
    wait_until("the prompt is queued", lambda: agent.events("queued"))
    assert agent.hooks("UserPromptSubmit")[1]["out"] == ""
    agent.key("Up")
    wait_until("the prompt is withdrawn", lambda: agent.events("taken-back"))
    assert view(host, short).state == "waiting"


def test_long_body_is_truncated_with_a_pointer_to_the_rest(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "reader", "--draft", "x", "--hold", wake_hooks=False)
    body = ("one of many lines\n" * 12_000).encode()
    done = host.cli("send", "reader", "-", "--json", token=lead, given=body)
    short = done.json()["messages"][0]["short"]
    wait_status_text(host, short, "draft")

    agent.key("Enter")
    (seen,) = agent.wait_saw("one of many lines")
    agent.wait_turns(1)
    assert len(seen["text"]) <= 9_000
    assert f'fleet_read(id="{short}", offset=' in seen["text"]
    wait_injected(host, short)
    assert host.ok("show", short, "--body").out == body


def test_duplicated_hook_delivers_and_replies_once(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "twice", "--hook-times", "2", "--say", "done twice")
    short = send(host, "twice", "do it once", token=lead).short
    wait_until("the agent has replied", lambda: replies(host, lead, short))

    assert len(agent.saw("do it once")) == 1
    assert len(replies(host, lead, short)) == 1


def test_unexpected_fields_from_newer_harness_are_ignored(host: Host, room: TmuxRoom, lead: str) -> None:
    more = {"prompt_kind": {"a": [1]}, "transcript_path": 7, "effort": None}
    agent = HookedAgent.start(room, host, "newer", "--more", json.dumps(more), "--say", "all well")
    short = send(host, "newer", "go on", token=lead).short
    assert len(wait_until("the agent has replied", lambda: replies(host, lead, short))) == 1
    assert len(agent.saw("go on")) == 1


def test_hook_marks_a_foreign_operator(fleet, room):
    alpha, beta = fleet
    agent = HookedAgent.start(room, alpha, "hooked", "--draft", "mine", wake_hooks=False)
    short = send(beta, "hooked@alpha", "the task").short
    wait_status_text(alpha, short, "draft")
    agent.key("Enter")
    assert agent.wait_saw("the task") == agent.saw(FOREIGN_OPERATOR)


# --- automatic replies


def test_final_output_is_sent_as_automatic_reply(host: Host, room: TmuxRoom, lead: str) -> None:
    HookedAgent.start(room, host, "silent", "--say", "I looked: all is well.")
    short = send(host, "silent", "look at it", token=lead).short

    (reply,) = wait_until("the lead has an answer", lambda: replies(host, lead, short))

    assert "I looked: all is well." in host.ok("show", reply.short, "--body", token=lead).text
    assert wait_state(host, short, "answered").reason == "auto"


def test_automatic_reply_reaches_lead_on_another_host(fleet: Fleet, room: TmuxRoom) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    token = attach(alpha, "lead")
    HookedAgent.start(room, beta, "far", "--say", "seen from afar")
    wait_until("alpha lists the agent", lambda: alpha.agent("far@beta"))

    short = send(alpha, "far@beta", "look at it", token=token).short

    (reply,) = wait_until("the lead has an answer", lambda: replies(alpha, token, short))
    assert "seen from afar" in alpha.ok("show", reply.short, "--body", token=token).text
    assert wait_state(alpha, short, "answered").reason == "auto"


def test_interrupt_is_detected_from_session_file_and_sends_no_reply(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "interrupted", "--hold", "--say", "never said")
    short = send(host, "interrupted", "look at it", token=lead).short
    agent.wait_turns(1)
    wait_injected(host, short)
    agent.wait_status("working")

    agent.key("Escape")
    agent.wait_status("idle")

    wait_unanswered(host, short, "interrupt")
    assert replies(host, lead, short) == []


def test_turn_in_which_operator_typed_sends_no_automatic_reply(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "typed", "--draft", "mine", "--say", "for the operator", wake_hooks=False)
    short = send(host, "typed", "look at it", token=lead).short
    wait_status_text(host, short, "draft")
    agent.key("Enter")
    wait_until("the turn has ended", lambda: agent.events("stopped"))
    wait_unanswered(host, short, "typed")
    assert replies(host, lead, short) == []


def test_agent_is_reminded_once_of_unanswered_message_before_turn_ends(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "forgetful", reply="nag")
    short = send(host, "forgetful", "what do you think?", token=lead).short
    wait_until("the turn has ended", lambda: agent.events("stopped"))
    (reminder,) = agent.wait_contexts("Stop")
    assert short in reminder["text"]
    assert "what do you think?" not in reminder["text"]
    wait_unanswered(host, short, "done")
    assert replies(host, lead, short) == []


def test_explicit_reply_suppresses_reminder_and_automatic_reply(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "polite", "--hold", reply="nag")
    short = send(host, "polite", "what do you think?", token=lead).short
    agent.wait_turns(1)
    wait_injected(host, short)
    token = host.ok("token", "create", "--name", "polite", "--json").json()["token"]
    host.ok("reply", short, "I think so", token=token)
    agent.finish()
    wait_until("the turn has ended", lambda: agent.events("stopped"))
    assert agent.events("goes-on") == []
    assert len(wait_until("the lead has its answer", lambda: replies(host, lead, short))) == 1


# --- delivery timing: --when idle, turn and now


@pytest.mark.parametrize("kind", ["claude", "codex"])
def test_when_turn_delivers_at_stop_hook_and_when_idle_starts_a_new_turn(
    host: Host, room: TmuxRoom, lead: str, kind: str
) -> None:
    name = f"moments-{kind}"
    agent = HookedAgent.start(room, host, name, "--hold", kind=kind, wake_hooks=False)
    agent.type("begin")
    agent.wait_turns(1)
    agent.wait_status("working")
    later = send(host, name, "when idle", when="idle", token=lead).short
    boundary = send(host, name, "at the boundary", when="turn", token=lead).short
    agent.use_tool()
    wait_until("the tool hook has run", lambda: agent.hooks("PostToolUse"))
    assert (view(host, boundary).state, view(host, later).state) == ("waiting", "waiting")

    agent.finish()
    assert [event["name"] for event in agent.wait_saw("at the boundary")] == ["Stop"]
    assert len(agent.events("goes-on")) == 1
    assert agent.saw("when idle") == []

    agent.finish()
    agent.wait_turns(2)
    wait_injected(host, boundary)
    wait_injected(host, later)
    assert "when idle" in agent.turns()[1]
    assert agent.events("dropped") == []


def test_when_now_delivers_mid_turn_through_tool_hook(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "midway", "--hold", "--draft", "", wake_hooks=False)
    agent.type("begin")
    agent.wait_turns(1)
    agent.wait_status("working")
    agent.draft("a draft prevents delivery by tmux")
    short = send(host, "midway", "stop that", when="now", token=lead).short
    agent.use_tool()
    assert [event["name"] for event in agent.wait_saw("stop that")] == ["PostToolUse"]
    agent.use_tool()
    wait_injected(host, short)


def test_stop_hook_extends_a_turn_at_most_four_times(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "stopper", "--hold", wake_hooks=False)
    agent.type("begin")
    agent.wait_turns(1)
    agent.wait_status("working")
    for number in range(1, 5):
        send(host, "stopper", f"boundary {number}", when="turn", token=lead)
        agent.finish()
        agent.wait_saw(f"boundary {number}")
        assert len(agent.events("goes-on")) == number
    send(host, "stopper", "boundary 5", when="turn", token=lead)
    agent.finish()
    agent.wait_turns(2)
    assert len(agent.events("goes-on")) == 4
    assert "boundary 5" in agent.turns()[1]


# --- permission prompts and new sessions


def test_permission_prompt_blocks_delivery_and_receives_no_keystrokes(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "asking", "--hold")
    agent.type("begin")
    agent.wait_turns(1)
    agent.open_dialog()
    agent.wait_status("blocked")
    short = send(host, "asking", "not into the dialog", when="now", token=lead).short
    wait_status_text(host, short, "permission prompt")
    assert agent.events("allowed") == []
    agent.finish()
    agent.wait_status("working")
    agent.finish()
    wait_injected(host, short)
    assert len(agent.events("allowed")) == 1


def test_clear_starts_a_new_session_with_same_name_and_inbox(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "cleared")
    agent.type("/clear")
    (digest,) = agent.wait_contexts("SessionStart")
    assert len(agent.hooks("SessionStart")) == 2, "a new session started"
    assert "cleared@alpha" in digest["text"]
    short = send(host, "cleared", "still you?", token=lead).short
    agent.wait_turns(1)
    assert "still you?" in agent.turns()[0]
    wait_injected(host, short)


# --- waking an idle agent


def idle_agent_with_draft(room: TmuxRoom, host: Host, name: str) -> HookedAgent:
    """Start an agent and complete one turn, so that a wake hook is waiting. A draft prevents delivery by tmux."""
    agent = HookedAgent.start(room, host, name)
    agent.type("begin")
    wait_until("the turn has ended", lambda: agent.events("stopped"))
    agent.draft("half a thought")
    return agent


def test_idle_agent_is_woken_with_its_draft_untouched(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = idle_agent_with_draft(room, host, "sleeper")
    short = send(host, "sleeper", "wake up", token=lead).short
    agent.wait_turns(2)
    assert "wake up" in agent.turns()[1]
    agent.wait_screen("half a thought")
    wait_injected(host, short)
    assert via_label("rewake") in " ".join(host.ok("show", short).text.split())
    assert view(host, short).via == "rewake"


@pytest.mark.release
def test_unattended_agent_gets_more_messages_than_its_wake_limit(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "unattended")
    agent.type("begin")  # the hooks of the session's start may have run before the agent was attached
    wait_until("the turn has ended", lambda: agent.events("stopped"))
    for number in range(2, MAX_WAKES + 5):
        wait_until("the hook waits", lambda: (view := host.agent("unattended@alpha")) and view.path == "hook, tmux")
        wait_injected(host, send(host, "unattended", f"task {number}", token=lead).short)
        agent.wait_turns(number)
        agent.wait_status("idle")


def test_wake_up_waits_until_dialog_closes(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = idle_agent_with_draft(room, host, "dialog")
    agent.open_dialog()
    agent.wait_status("blocked")
    short = send(host, "dialog", "after the dialog", token=lead).short
    wait_status_text(host, short, "permission prompt")
    assert len(agent.turns()) == 1
    agent.finish()
    agent.wait_turns(2)
    wait_injected(host, short)
    agent.wait_screen("half a thought")


def test_wake_hook_reconnects_after_daemon_restart(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = idle_agent_with_draft(room, host, "patient")
    host.stop()
    host.up()
    wait_until("the wake hook reconnects", lambda: (view := host.agent("patient@alpha")) and view.path == "hook, tmux")
    short = send(host, "patient", "after the restart", token=lead).short
    agent.wait_turns(2)
    agent.wait_screen("half a thought")
    wait_injected(host, short)


def test_newest_of_several_wake_hooks_delivers_each_message_once(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = idle_agent_with_draft(room, host, "often")
    first = send(host, "often", "first", token=lead).short
    agent.wait_turns(2)
    wait_injected(host, first)
    second = send(host, "often", "second", token=lead).short
    agent.wait_turns(3)
    wait_injected(host, second)
    assert [len(agent.saw(text)) for text in ("first", "second")] == [1, 1]


# --- unavailable daemon and invalid input


def test_hooks_succeed_silently_without_a_daemon(host: Host, room: TmuxRoom, lead: str) -> None:
    agent = HookedAgent.start(room, host, "alone", wake_hooks=False)
    host.stop()
    agent.type("go on without it")
    wait_until("the turn has ended", lambda: agent.events("stopped"))
    host.up()
    assert {(event["code"], event["out"], event["err"]) for event in agent.hooks("Stop")} == {(0, "", "")}


def test_frozen_daemon_does_not_block_a_prompt(host: Host, room: TmuxRoom, lead: str, monkeypatch) -> None:
    monkeypatch.setitem(host.env, HOOK_PATIENCE, "1")
    agent = HookedAgent.start(room, host, "impatient", wake_hooks=False)
    host.freeze()
    try:
        agent.type("go on without it")
        wait_until("the turn has ended", lambda: agent.events("stopped"))
    finally:
        host.thaw()
    assert {(event["code"], event["out"], event["err"]) for event in agent.hooks("Stop")} == {(0, "", "")}


def test_hooks_print_nothing_in_unattached_session(host: Host, room: TmuxRoom) -> None:
    agent = HookedAgent.start(room, host, "nobody", attached=False)
    agent.type("hello")
    wait_until("the turn has ended", lambda: agent.events("stopped"))
    assert {(event["code"], event["out"], event["err"]) for event in agent.events("hook")} == {(0, "", "")}


INVALID_INPUTS = [
    b"",
    b"{",
    b"[1]",
    b"null",
    b"\xff\xfe{}",
    b"[" * 100_000,
    b'{"hook_event_name": 7, "session_id": [], "prompt": {}}',
    b'{"hook_event_name": "UserPromptSubmit", "prompt": "\\ud800 lone", "session_id": "\\udfff"}',
    b'{"hook_event_name": "Stop", "last_assistant_message": "\\ud83d"}',
    b'{"hook_event_name": "Newer", "prompt": "' + b"x" * 200_000 + b'"}',
]


def test_invalid_hook_input_gets_an_empty_response(host, lead):
    for harness, payload in itertools.product(["claude", "codex", "opencode", "../../etc"], INVALID_INPUTS):
        with host.client(lead) as client:
            for method in ("hook", "hook.wait"):
                if method == "hook" or not payload.startswith(b"{"):
                    answer = client.call(method, Hook(harness, payload))
                    assert (answer.stdout, answer.stderr, answer.code) == (b"", b"", 0), (harness, payload[:80])
    assert "Traceback" not in host.log
