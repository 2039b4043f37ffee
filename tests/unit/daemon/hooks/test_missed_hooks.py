"""A turn is checked against the transcript, which may be late, before it answers a task."""

import functools
import json

import msgspec
import pytest
import trio

from fleettrio._util.answers import has_omission
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.rows import Conversation
from fleettrio.daemon.agents import agent_watch
from fleettrio.daemon.hooks import calls, handler, transcript
from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.hooks.spool import Spool
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.turns import evidence as turn_evidence
from fleettrio.daemon.views.digest import Digests
from fleettrio.ids import short_id
from fleettrio.integrations import hook
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.reports import AgentState, Report
from fleettrio.integrations.hook import SPOOL_LIMIT
from fleettrio.schema import Hook
from tests.support import claude_transcripts
from tests.support.claude_transcripts import CUT, GO_ON, REST, WHOLE, said, transcript_of
from tests.support.core.hook_delivery import ALL
from tests.support.recorded_hooks import recorded_session

PIPE = Connection(pid=1, uid=1)
JOINED = {"attachment": {"type": "queued_command", "prompt": "private", "origin": {"kind": "human"}}}
user = functools.partial(claude_transcripts.record, "user")
STARTED = user([{"type": "tool_result"}], extra={"toolUseResult": {"backgroundTaskId": "job1"}})
TOLD = "<task-notification><task-id>job1</task-id><status>completed</status>"
RESUMED = "You can continue now. Continue the task you were working on when the limit was reached."
LISTED = [{"id": "job1", "type": "shell"}]


class Turn:
    def __init__(self, session, folder):
        self.session, self.folder = session, folder
        self.executor = session.host.executor
        self.name = "first"
        self.is_token_only = False
        self.path = folder / "s.jsonl"
        self.write()
        self.restart()

    def restart(self):
        executor = self.executor
        watcher = transcript.TranscriptWatcher(HookDeliverer(executor))
        spool = Spool(self.folder / "hooks")
        self.hooks = handler.HookMethods(executor, Sessions(executor), watcher, Digests(executor), spool)

    def write(self, *records):
        self.path.write_bytes(transcript_of(one | {"timestamp": "2026-01-01T00:00:00Z"} for one in records))

    @property
    def entity(self):
        return self.executor.gateway.roster.entities[self.session.gid]

    async def fire(self, name, **fields):
        fields |= {"hook_event_name": name, "session_id": "s", "prompt_id": self.name}
        data = json.dumps({"transcript_path": str(self.path)} | fields).encode()
        caller = Caller(self.session.gid, "worker", is_token_only=self.is_token_only)
        await self.hooks.hook(Hook("claude", data, transcript=hook._transcript_tail(data)), caller, PIPE)

    async def begin(self, when="idle", via="hook"):
        self.task = await self.session.send("task", when)
        take = HookDeliverer(self.executor).take
        (taken,) = await take(self.session.gid, whens=ALL, budget=9000, limit=1, via=via, connection=PIPE)
        await self.fire("UserPromptSubmit", prompt=taken.text.framed)
        return user(taken.text.framed)

    async def stop(self, *records, running=()):
        self.write(*records)
        await self.fire("Stop", last_assistant_message="Tests pass.", background_tasks=running)
        return await self.result()

    async def replay(self):
        async with trio.open_nursery() as nursery:
            await nursery.start(self.hooks.run_replay)
            with trio.fail_after(60):
                while list(self.folder.glob("hooks/0*")):  # noqa: ASYNC110
                    await trio.sleep(0.01)
            nursery.cancel_scope.cancel()

    async def result(self):
        """Return the answer, the way in which the task has ended, or None if it is open."""
        host = self.session.host
        for row in self.executor.gateway.ledger.queue(host.gid("human")):
            if row.kind == "REPLY" and (stored := await host.store.message(*row.key)):
                return stored.body.decode()
        (row,) = await host.store.lookup_inbox([(self.task, self.session.gid)])
        return next((how for how, detail in END_DETAILS.items() if detail == row.detail), None)


@pytest.fixture
async def turn(tmp_path, monkeypatch):
    monkeypatch.setattr(transcript, "RECORD_S", 0.0)
    monkeypatch.setattr(calls, "LAG_S", 600.0)
    monkeypatch.setattr(handler, "REPLAY_S", 0.01)
    monkeypatch.setattr(hook, "TAIL_DELAY_S", 0.0)
    monkeypatch.setattr(hook, "TAIL_WAIT_S", 0.0)
    async with recorded_session("claude", {}, tmp_path) as session:
        yield Turn(session, tmp_path)


@pytest.mark.parametrize("is_token_only", [False, True])
@pytest.mark.parametrize(
    ("before", "during", "running", "result"),
    [
        pytest.param([user("private"), said("Secret.", "0")], [], [], "Tests pass.", id="an earlier prompt"),
        pytest.param([], [JOINED], [], "typed", id="a prompt has joined"),
        pytest.param([], [user("a skill", extra={"isMeta": True})], [], "Tests pass.", id="added context"),
        pytest.param([], [JOINED, user("summary", extra={"isCompactSummary": True})], [], "typed", id="compacted"),
        pytest.param([], [STARTED], LISTED, None, id="a command"),
        pytest.param([], [STARTED], [], None, id="a command whose notification is queued"),
        pytest.param([], [], LISTED, None, id="a command of unknown origin"),
        pytest.param([STARTED], [], LISTED, "Tests pass.", id="an old server"),
        pytest.param(
            [], [STARTED, {"attachment": {"type": "queued_command", "prompt": TOLD}}], [], "Tests pass.", id="told"
        ),
    ],
)
async def test_the_transcript_replaces_a_missed_hook(turn, is_token_only, before, during, running, result):
    turn.is_token_only = is_token_only
    assert await turn.stop(*before, await turn.begin(), *during, REST, running=running) == result


@pytest.mark.parametrize(
    ("between", "result"),
    [([], "typed"), ([said("Secret.", "0")], "Tests pass."), ([user("[Request interrupted by user]")], "Tests pass.")],
)
async def test_a_queued_task_shares_the_turn_of_an_unanswered_prompt(turn, between, result):
    queued = await turn.begin() | {"promptSource": "queued"}
    assert await turn.stop(user("private"), *between, queued, REST) == result


@pytest.mark.parametrize("has_start", [False, True])
@pytest.mark.parametrize("cause", ["token socket", "full spool", ""])
async def test_a_turn_with_lost_hooks_needs_its_whole_transcript(turn, cause, has_start):
    turn.is_token_only = cause == "token socket"
    prompt = await turn.begin()
    for number in range(SPOOL_LIMIT if cause == "full spool" else 0):
        (turn.folder / "hooks" / f"{number:020}.claude").write_text("{}")
    turn.restart()
    result = await turn.stop(*[prompt] * has_start, REST)
    assert result == ("unverified" if cause and not has_start else "Tests pass.")


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("written", [0, 1, 2, 3])
async def test_an_answer_waits_for_a_late_transcript(turn, written, restarts):
    earlier = [REST, {"type": "system", "subtype": "stop_hook_summary"}]
    records = [await turn.begin(), CUT, GO_ON, REST]
    assert await turn.stop(*earlier, *records[:written]) is None
    turn.write(*earlier, *records)
    if restarts:
        turn.restart()
    await turn.replay()
    assert await turn.result() == WHOLE


async def test_an_answer_waits_for_the_transcript_to_be_created(turn):
    prompt = await turn.begin()
    turn.path.unlink()
    await turn.fire("Stop", last_assistant_message="Tests pass.")
    turn.write(prompt, REST)
    await turn.replay()
    assert await turn.result() == "Tests pass."


@pytest.mark.parametrize("harness", ["claude", "codex", "qwen"])
def test_an_empty_transcript_lacks_the_end_of_a_turn(harness):
    dialect = integration_of(harness).dialect
    assert not dialect.has_end(b"", 1.0, dialect.read(b'{"hook_event_name": "Stop", "last_assistant_message": "42"}'))


async def test_an_answer_that_the_transcript_never_confirms_is_marked(turn, monkeypatch):
    monkeypatch.setattr(calls, "LAG_S", 0.0)
    answer = await turn.stop(await turn.begin())
    assert (has_omission(answer.encode()), answer.endswith("Tests pass.")) == (True, True)


async def test_a_prompt_in_an_unfinished_transcript_withholds_the_answer(turn, monkeypatch):
    monkeypatch.setattr(calls, "LAG_S", 0.0)
    assert await turn.stop(await turn.begin(), JOINED) == "unverified"


@pytest.mark.parametrize("is_reported", [False, True])
async def test_a_turn_whose_notification_was_missed_answers_no_task_that_joins_it(turn, is_reported):
    await turn.stop(await turn.begin(), STARTED, REST, running=LISTED)
    turn.name = "next"
    if is_reported:
        await turn.fire("UserPromptSubmit", prompt=TOLD)
        turn.executor.gateway.turns[turn.session.gid].work["job1"] = None  # as a restart restores it
    turn.task = await turn.session.send("another", "now")
    await turn.fire("PostToolUse")
    assert (await turn.stop(user(TOLD), REST) == "unverified") != is_reported


@pytest.mark.parametrize("has_joined", [False, True])
@pytest.mark.parametrize(("when", "via"), [("now", "hook"), ("idle", "poll")])
@pytest.mark.usefixtures("without_peek")
async def test_a_turn_that_a_forgotten_message_began_answers_no_task_that_joins_it(turn, when, via, has_joined):
    """A restart forgets a note whose hook was missed. Only the transcript shows that the task began the turn."""
    own = await turn.begin(when, via)
    note = json.loads(json.dumps(own).replace(short_id(turn.task), "0" * len(short_id(turn.task))))
    assert "only your reply answers this" in json.dumps(own)
    assert await turn.stop(note if has_joined else own, REST) == ("joined" if has_joined else "Tests pass.")


@pytest.mark.parametrize(("prompts", "result"), [([user(TOLD), JOINED], "typed"), ([user("private")], None)])
async def test_a_typed_turn_ends_the_task_whose_missed_notification_began_it(turn, prompts, result):
    """Its work and requests were counted as the operator's, so a later turn would answer too early."""
    await turn.stop(await turn.begin(), STARTED, REST, running=LISTED)
    turn.name = "next"
    await turn.fire("UserPromptSubmit", prompt="private")
    assert await turn.stop(*prompts, REST) == result


@pytest.mark.parametrize(("prompts", "result"), [([user(RESUMED), JOINED], "typed"), ([user("private")], None)])
async def test_a_typed_turn_ends_the_stalled_task_whose_missed_resumption_began_it(turn, prompts, result):
    error = "API Error: 529 Overloaded"
    turn.write(await turn.begin(), said(error, "1"))
    await turn.fire("StopFailure", last_assistant_message=error)
    assert turn.executor.gateway.tasks.get(turn.session.gid, turn.task).pending.outage
    turn.name = "next"
    await turn.fire("UserPromptSubmit", prompt="private")
    assert await turn.stop(*prompts, REST) == result


@pytest.fixture
def without_peek(monkeypatch):
    monkeypatch.setattr(Trust, "may_steer", lambda *_: False)


@pytest.fixture
def long_work(monkeypatch):
    """Return records that fill the part of a transcript that is read at once, several times."""
    for module, name in ((calls, "TURN_BYTES"), (turn_evidence, "TURN_BYTES"), (hook, "TAIL_BYTES")):
        monkeypatch.setattr(module, name, 8_000)
    return [user([{"type": "tool_result", "content": "x" * size}]) for size in (3_000, 20_000, 3_000)]


def track_conversation(turn):
    entity = msgspec.structs.replace(turn.entity, conversation=Conversation.FLEET)
    turn.executor.gateway.roster.put_unannounced(entity)


@pytest.mark.usefixtures("without_peek")
@pytest.mark.parametrize("is_token_only", [False, True])
@pytest.mark.parametrize(("during", "result"), [([], "Tests pass."), ([JOINED], "typed")])
async def test_the_prompts_of_a_long_turn_are_found(turn, long_work, is_token_only, during, result):
    turn.is_token_only = is_token_only
    assert await turn.stop(user("earlier"), await turn.begin(), *long_work, *during, *long_work, REST) == result


@pytest.mark.usefixtures("without_peek")
@pytest.mark.parametrize("is_token_only", [False, True])
@pytest.mark.parametrize("name", ["", "missing", "empty", "s.jsonl"])
async def test_a_turn_without_its_start_stays_private_and_is_not_cleared(turn, monkeypatch, is_token_only, name):
    monkeypatch.setattr(calls, "LAG_S", 0.0)
    turn.is_token_only = is_token_only
    await turn.begin()
    track_conversation(turn)
    turn.write(REST)
    (turn.folder / "empty").touch()
    await turn.fire("Stop", last_assistant_message="Tests pass.", transcript_path=name and str(turn.folder / name))
    assert (await turn.result(), turn.entity.conversation) == ("unverified", Conversation.UNKNOWN)


@pytest.mark.parametrize("is_token_only", [False, True])
async def test_an_answer_without_a_transcript_is_marked(turn, monkeypatch, is_token_only):
    monkeypatch.setattr(calls, "LAG_S", 0.0)
    turn.is_token_only = is_token_only
    await turn.begin()
    turn.path.unlink()
    await turn.fire("Stop", last_assistant_message="Tests pass.")
    assert has_omission((await turn.result()).encode())


@pytest.mark.parametrize("state", [Conversation.FLEET, Conversation.TYPED, Conversation.UNKNOWN])
async def test_a_whole_conversation_is_searched_before_it_is_cleared(turn, long_work, state):
    turn.write(await turn.begin(), *[JOINED] * (state is Conversation.TYPED), *long_work, REST)
    track_conversation(turn)
    entity = msgspec.structs.replace(turn.entity, session="not-saved" if state is Conversation.UNKNOWN else "s")
    await turn_evidence.check_conversation(entity, turn.executor)
    assert turn.entity.conversation is state


@pytest.mark.usefixtures("without_peek")
@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("during", [[], [JOINED]])
async def test_a_task_outlasts_an_outage_unless_the_operator_has_typed(turn, during, is_silent):
    error = "API Error: 529 Overloaded"
    turn.write(prompt := await turn.begin())
    if not is_silent:
        await turn.fire("StopFailure", last_assistant_message=error)
    turn.write(prompt, *during, said(error, "1"))
    if is_silent:
        report = Report(AgentState.IDLE, 2**42, how="error", problem=error, outage=classify(error))
        await agent_watch._end_silent_turn(turn.entity, report, turn.name, turn.executor)
    await turn.replay()
    assert turn.entity.has_outage
    assert bool(await turn.session.answer(turn.task)) == bool(during)


@pytest.mark.parametrize("has_joined", [False, True])
async def test_the_command_of_a_now_task_holds_another_only_if_it_may_have_joined_its_turn(turn, has_joined):
    subagent = {"id": "job1", "type": "subagent"}
    await turn.stop(await turn.begin(), REST, running=[subagent])
    waiting = turn.executor.gateway.tasks.get(turn.session.gid, turn.task)
    turn.name = "next"
    own = await turn.begin("now")
    await turn.fire("PostToolUse", tool_name="Bash", tool_response={"backgroundTaskId": "job2"})
    assert "job2" in waiting.pending.work
    await turn.stop(user(TOLD) if has_joined else own, REST, running=[subagent, {"id": "job2", "type": "shell"}])
    assert ("job2" in waiting.pending.work) == has_joined
