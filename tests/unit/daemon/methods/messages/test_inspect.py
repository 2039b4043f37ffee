"""Sending and inspecting messages on a host with a real store."""

import re
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from fleettrio import schema
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.methods.messages.trace import TraceMethods
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.errors import FleetTrioError
from fleettrio.ids import Gid, MsgId, short_id
from fleettrio.transports.nonces import nonces_in
from fleettrio.transports.text.frame import unframe
from fleettrio.transports.text.sanitise import clean
from tests.support.api.callers import CONNECTION, caller_of, spawn_methods
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.hostile_corpus import HOSTILE, leaks
from tests.support.runtime_host import ManagedPane, running, until, until_stored

TIMESTAMP = r"at (\d{4}-\d\d-\d\d \d\d:\d\d|\d\d:\d\d:\d\d)"
NAMES = ("lead", "worker", "stranger")
AGENTS = [agent(name, "alpha", takes="pull", transport="pull") for name in NAMES]


@contextmanager
def fails_with(reason: str, match: str | None = None):
    with pytest.raises(CallError, match=match) as refused:
        yield refused
    assert refused.value.reason == reason


async def test_the_same_recipient_by_name_address_and_gid_gets_one_message(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        to = ["worker", "worker@alpha", shell.gid("worker"), "lead", "worker"]
        sent = await InspectMethods(shell.executor).sending.send(
            schema.Send(to=to, body=b"once"), caller_of(shell, "human"), CONNECTION
        )
        assert [view.recipient for view in sent.messages] == ["worker@alpha", "lead@alpha"]
        assert shell.gateway.ledger.queue(shell.gid("worker")).count == 1


async def test_reply_to_last_distinguishes_an_empty_inbox_from_unfetched_messages(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, lead = InspectMethods(shell.executor), caller_of(shell, "lead")
        reply = schema.Reply(re="@last", body=b"done")
        with fails_with("no-such-message"):
            await messages.sending.reply(reply, lead, CONNECTION)
        await messages.sending.send(schema.Send(to=["lead"], body=b"do it"), caller_of(shell, "human"), CONNECTION)
        with fails_with("not-taken", match="1") as refused:
            await messages.sending.reply(reply, lead, CONNECTION)
        assert "inbox --take" in refused.value.hint


async def test_send_scheduled_for_another_day_shows_its_date(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        request = schema.Send(to=["worker"], body=b"x", after_s=3 * 86_400)
        (scheduled,) = (
            await InspectMethods(shell.executor).sending.send(request, caller_of(shell, "lead"), CONNECTION)
        ).messages
        assert re.search(r"worker@alpha .* \d{4}-\d\d-\d\d \d\d:\d\d;", scheduled.sentence), scheduled.sentence


async def test_scheduled_send_is_its_senders_until_it_is_due(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, lead, worker = InspectMethods(shell.executor), caller_of(shell, "lead"), caller_of(shell, "worker")
        request = schema.Send(to=["worker", "human"], body=b"later", after_s=600, key="k")
        first, second = (await messages.sending.send(request, lead, CONNECTION)).messages
        assert (first.state, first.recipient, first.gid) == ("scheduled", "worker@alpha", shell.gid("worker"))
        assert (first.at - first.ts, first.expires_at, first.size) == (600_000, 0, 5)
        again = (await messages.sending.send(request, lead, CONNECTION)).messages
        assert {view.msg_id for view in again} == {first.msg_id, second.msg_id}
        assert (await messages.body(schema.BodyOf(second.msg_id), lead, CONNECTION)).body == b"later"
        for caller in (lead, caller_of(shell, "human")):
            listed = await messages.inbox(schema.Inbox(sent=True), caller, CONNECTION)
            assert (listed.messages, listed.total) == ([first, second], 2)
        for method, params, caller, reason in [
            (messages.show, schema.Show(first.msg_id), worker, "not-yours"),
            (messages.body, schema.BodyOf(first.msg_id), worker, "not-yours"),
            (messages.sending.retry, schema.Retry(first.msg_id), lead, "not-retryable"),
            (messages.sending.send, schema.Send(to=["worker"], body=b"x", supersedes=first.msg_id), lead, "usage"),
        ]:
            with pytest.raises(FleetTrioError) as raised:
                await method(params, caller, CONNECTION)
            assert raised.value.reason == reason
        trace = partial(TraceMethods(shell.executor).trace, schema.Trace(first.trace_id, local=True))
        assert len((await trace(lead, CONNECTION)).messages) == 2
        with pytest.raises(FleetTrioError):
            await trace(worker, CONNECTION)
        cancelled = await messages.cancel(schema.Cancel(second.msg_id), lead, CONNECTION)
        assert [view.state for view in cancelled.messages] == ["recalled", "recalled"]


async def test_last_includes_scheduled_sends(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, lead, human = InspectMethods(shell.executor), caller_of(shell, "lead"), caller_of(shell, "human")
        last = schema.Cancel("@last")

        async def send(caller: Caller, after_s: float = 0.0) -> str:
            then = shell.executor.clock.now().wall
            await until(lambda: shell.executor.clock.now().wall > then, "the next millisecond")
            request = schema.Send(to=["worker"], body=b"x", after_s=after_s)
            return (await messages.sending.send(request, caller, CONNECTION)).messages[0].msg_id

        now = await send(lead)
        scheduled = await send(lead, after_s=600)
        await send(human, after_s=600)
        shown = await messages.show(schema.Show("@last"), lead, CONNECTION)
        assert shown.messages[0].msg_id == scheduled
        assert [line.what for line in shown.journal] == ["scheduled", "due send"]
        assert re.fullmatch(TIMESTAMP, shown.journal[1].detail), shown.journal
        cancelled = (await messages.cancel(last, lead, CONNECTION)).messages[0]
        assert (cancelled.msg_id, cancelled.state) == (scheduled, "recalled")
        assert await shell.is_state(MsgId(now), "worker", "waiting")
        assert (await messages.cancel(last, lead, CONNECTION)).messages[0].msg_id == scheduled

        await send(lead, after_s=600)
        newest = await send(lead)
        assert (await messages.cancel(last, lead, CONNECTION)).messages[0].msg_id == newest


async def test_idle_local_agent_gets_a_message_without_a_blocking_readiness_check(tmp_path, monkeypatch):
    monkeypatch.setattr("tests.support.runtime_host.Pane", ManagedPane)
    async with running("alpha", tmp_path, MemoryBroker(), [agent("worker", "alpha")], connected=False) as shell:
        pane, sending = shell.panes[shell.gid("worker")], InspectMethods(shell.executor).sending
        await until(shell.executor.workers[shell.gid("worker")].check_ready_nowait, "the delivery worker to be idle")
        (sent,) = (
            await sending.send(schema.Send(to=["worker"], body=b"x"), caller_of(shell, "human"), CONNECTION)
        ).messages
        await until_stored(lambda: shell.is_state(MsgId(sent.msg_id), "worker", "injected"))
        assert (len(pane.texts), pane.checking.is_set()) == (1, False)

        pane.not_ready = "it is working"
        await sending.send(schema.Send(to=["worker"], body=b"y"), caller_of(shell, "human"), CONNECTION)
        await until(pane.checking.is_set, "a normal readiness check")


async def test_reply_to_the_latest_delivery_does_not_query_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running("beta", tmp_path, MemoryBroker(), [agent("worker", "beta")], connected=False) as shell:
        older, _ = await shell.send("worker", b"one")
        await until(lambda: len(shell.panes[shell.gid("worker")].texts) == 1, "the first text")
        latest, _ = await shell.send("worker", b"two")
        await until_stored(lambda: shell.is_sent_state(latest, shell.gid("worker"), "injected"))
        queries, find = list[str](), shell.store.find

        async def found(ending: str, *, allow_stale: bool = False) -> tuple[list[InboxRow], list[SentRow]]:
            queries.append(ending)
            return await find(ending, allow_stale=allow_stale)

        monkeypatch.setattr(shell.store, "find", found)
        lookup, worker = Lookup(shell.executor), shell.gid("worker")
        for name in (short_id(latest), latest, older):
            assert (await lookup.to_reply(name, worker)).msg_id in (latest, older)
        assert queries == []
        assert (await lookup.to_reply(short_id(older), worker)).msg_id == older
        with fails_with("not-yours"):
            await lookup.to_reply(short_id(latest), Gid("nobody"))
        assert queries == [short_id(older), short_id(latest)]


async def test_last_means_the_same_message_for_show_body_and_framed(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, lead, worker = InspectMethods(shell.executor), caller_of(shell, "lead"), caller_of(shell, "worker")
        await messages.sending.send(schema.Send(to=["worker"], body=b"do it"), lead, CONNECTION)
        assert (await messages.body(schema.BodyOf("@last"), lead, CONNECTION)).body == b"do it"
        await messages.sending.send(schema.Send(to=["lead"], body=b"which one?"), worker, CONNECTION)
        await messages.waiting.pull(schema.Pull(), lead, CONNECTION)
        shown = (await messages.show(schema.Show("@last"), lead, CONNECTION)).messages[0]
        read = await messages.body(schema.BodyOf("@last"), lead, CONNECTION)
        assert (read.msg_id, read.body) == (shown.msg_id, b"which one?")
        await until(lambda: shell.executor.clock.now().wall > shown.at, "the next millisecond")
        sent = await messages.sending.send(schema.Send(to=["worker"], body=b"the blue one"), lead, CONNECTION)
        assert (await messages.show(schema.Show("@last"), lead, CONNECTION)).messages[0].msg_id == sent.messages[
            0
        ].msg_id
        assert unframe((await messages.framed(schema.BodyOf("@last"), lead, CONNECTION)).text) == "the blue one"
        with fails_with("not-kept", match=shown.short) as refused:
            await Lookup(shell.executor).to_read("@last", shell.gid("lead"))
        assert refused.value.hint == f"fleettrio show {shown.short} --framed"


async def test_superseding_a_broadcast_without_recipients_is_refused_without_a_hint(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, lead = InspectMethods(shell.executor), caller_of(shell, "lead")
        sent = await messages.sending.broadcast(schema.Broadcast(group="all", body=b"one"), lead, CONNECTION)
        with fails_with("usage", match=sent.messages[0].short) as refused:
            await messages.sending.send(schema.Send(to=["worker"], body=b"two", supersedes="@last"), lead, CONNECTION)
        assert refused.value.hint == ""


@pytest.mark.parametrize("seconds", [0.0, -5.0, 1e-9])
async def test_lifetime_below_a_millisecond_is_refused(tmp_path: Path, seconds: float) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        request = schema.Send(to=["worker"], body=b"x", expires_s=seconds)
        with fails_with("lifetime") as refused:
            await InspectMethods(shell.executor).sending.send(request, caller_of(shell, "human"), CONNECTION)
        assert (refused.value.exit_code, "10m" in refused.value.hint) == (2, True)


async def test_key_reused_with_another_body_conflicts_after_a_restart(tmp_path: Path) -> None:
    for body in (b"first", b"first", b"second"):
        async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
            request = schema.Send(to=["worker"], body=body, key="k")
            if body == b"first":
                await InspectMethods(shell.executor).sending.send(request, caller_of(shell, "lead"), CONNECTION)
            else:
                with pytest.raises(CallFailed) as refused:
                    await InspectMethods(shell.executor).sending.send(request, caller_of(shell, "lead"), CONNECTION)
                assert (refused.value.reason, refused.value.exit_code) == ("key-conflict", 2)
            assert shell.gateway.ledger.queue(shell.gid("worker")).count == 1


async def test_trace_shows_an_agent_its_own_messages_and_counts_the_rest(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages = InspectMethods(shell.executor)
        to_two = schema.Send(to=["worker", "human"], body=b"secret plan")
        sent = await messages.sending.send(to_two, caller_of(shell, "lead"), CONNECTION)
        trace = schema.Trace(sent.trace_id)

        seen_by = {
            name: await TraceMethods(shell.executor).trace(trace, caller_of(shell, name), CONNECTION)
            for name in (*NAMES, "human")
        }
        ids = {view.recipient: view.msg_id for view in sent.messages}
        assert {view.msg_id for view in seen_by["worker"].messages} == {ids["worker@alpha"]}
        assert {line.msg_id for line in seen_by["worker"].journal} <= {ids["worker@alpha"]}
        assert (seen_by["stranger"].messages, seen_by["stranger"].journal) == ([], [])
        assert {name: seen.others for name, seen in seen_by.items()} == {
            "lead": 0,
            "worker": 1,
            "stranger": 2,
            "human": 0,
        }


async def test_replacement_must_go_to_the_same_agent(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, lead = InspectMethods(shell.executor), caller_of(shell, "lead")
        first = (await messages.sending.send(schema.Send(to=["worker"], body=b"one"), lead, CONNECTION)).messages[0]
        with pytest.raises(CallError, match="worker@alpha") as refused:
            await messages.sending.send(
                schema.Send(to=["stranger"], body=b"two", supersedes=first.msg_id), lead, CONNECTION
            )
        assert refused.value.exit_code == 2
        await messages.sending.send(
            schema.Send(to=["stranger", "worker"], body=b"two", supersedes=first.msg_id), lead, CONNECTION
        )
        assert await shell.is_state(MsgId(first.msg_id), "worker", "superseded")


async def test_cancelling_a_spawn_is_refused_and_suggests_stop(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        request = schema.Spawn(profile="nothing")
        spawned = await spawn_methods(shell).spawn(request, caller_of(shell, "human"), CONNECTION)
        assert spawned.message.recipient == "alpha"  # the name that other hosts see
        with fails_with("not-called-back") as refused:
            await InspectMethods(shell.executor).cancel(
                schema.Cancel(spawned.message.msg_id), caller_of(shell, "human"), CONNECTION
            )
        assert (refused.value.exit_code, refused.value.hint) == (3, f"fleettrio stop {spawned.message.short}")


async def test_spawn_request_is_shown_as_a_summary(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, me = InspectMethods(shell.executor), caller_of(shell, "human")
        spawned = await spawn_methods(shell).spawn(schema.Spawn(profile="coder", name="w3"), me, CONNECTION)
        shown = await messages.show(schema.Show(spawned.message.msg_id), me, CONNECTION)
        assert [view.preview for view in shown.messages] == ["spawn coder as w3"] * 2
        assert (await messages.body(schema.BodyOf(spawned.message.msg_id), me, CONNECTION)).text == "spawn coder as w3"


async def test_framed_message_is_complete_and_sanitised_with_a_fresh_nonce(tmp_path: Path) -> None:
    body = b"\n".join(hostile[:600] for hostile in HOSTILE.values())
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, worker = InspectMethods(shell.executor), caller_of(shell, "worker")
        sent = (
            await messages.sending.send(schema.Send(to=["worker"], body=body), caller_of(shell, "lead"), CONNECTION)
        ).messages[0]

        texts = [(await messages.framed(schema.BodyOf(sent.msg_id), worker, CONNECTION)).text for _ in range(2)]
        for text in texts:
            assert unframe(text) == clean(body)
            assert leaks(text) == []
            assert text.startswith("[fleettrio ")
            assert f"message {sent.short} from lead@alpha" in text.split("\n")[0]
        first, second = (text[len("[fleettrio ") :].partition("]")[0] for text in texts)
        assert first != second
        with fails_with("not-yours"):
            await messages.framed(schema.BodyOf(sent.msg_id), caller_of(shell, "stranger"), CONNECTION)


async def test_wait_frames_replies_for_agents_but_not_for_the_operator(tmp_path: Path) -> None:
    body = b"\n".join(hostile[:600] for hostile in HOSTILE.values())
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages = InspectMethods(shell.executor)
        for name in ("lead", "human"):
            me = caller_of(shell, name)
            sent = (
                await messages.sending.send(schema.Send(to=["worker"], body=name.encode()), me, CONNECTION)
            ).messages[0]
            await messages.sending.reply(
                schema.Reply(re=sent.msg_id, body=body), caller_of(shell, "worker"), CONNECTION
            )
            waited = await messages.waiting.wait(schema.Wait([sent.msg_id], "answer", 5.0, framed=True), me, CONNECTION)
            (answer,) = waited.answers
            assert answer.body == body
            if name == "human":
                assert answer.framed == ""
            else:
                assert unframe(answer.framed) == clean(body)
                assert leaks(answer.framed) == []
                assert f"reply {answer.short} from worker@alpha" in answer.framed.split("\n")[0]


async def test_reading_a_message_does_not_confirm_delivery(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, worker = InspectMethods(shell.executor), caller_of(shell, "worker")
        sent = (
            await messages.sending.send(schema.Send(to=["worker"], body=b"hi"), caller_of(shell, "lead"), CONNECTION)
        ).messages[0]
        text = (await messages.framed(schema.BodyOf(sent.msg_id), worker, CONNECTION)).text
        assert nonces_in(text)
        assert shell.executor.nonces.delivered(nonces_in(text), shell.gid("worker")) == ()


async def test_control_request_is_framed_as_a_summary(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        me = caller_of(shell, "human")
        spawned = await spawn_methods(shell).spawn(schema.Spawn(profile="coder", name="w3"), me, CONNECTION)
        framed = await InspectMethods(shell.executor).framed(schema.BodyOf(spawned.message.msg_id), me, CONNECTION)
        assert unframe(framed.text) == "spawn coder as w3"


async def test_message_keeps_the_name_of_a_forgotten_sender(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, worker = InspectMethods(shell.executor), caller_of(shell, "worker")
        sent = (
            await messages.sending.send(schema.Send(to=["worker"], body=b"hi"), caller_of(shell, "lead"), CONNECTION)
        ).messages[0]
        call = shell.executor.calls.new()
        await shell.executor.handle(DetachRequested(call, shell.gid("lead"), forget=True))
        await shell.executor.calls.result(call)

        framed = await messages.framed(schema.BodyOf(sent.msg_id), worker, CONNECTION)
        assert f"message {sent.short} from lead@alpha" in framed.text.split("\n")[0]
