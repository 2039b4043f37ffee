"""Batched sends: `send_many`, and `send` requests that are read together."""

from functools import partial
from pathlib import Path

import msgspec
import pytest

from fleettrio import schema
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.socket import jsonrpc
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import BatchItem, Connection
from fleettrio.errors import FleetTrioError
from fleettrio.ids import Gid, MsgId
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import RuntimeHost, running, until

CONNECTION = Connection(pid=1, uid=0)
AGENTS = [agent(name, "alpha", takes="pull", transport="pull") for name in ("lead", "worker")]
REMOTE_AGENTS = [agent("worker", "beta")]


def caller_of(shell: RuntimeHost, name: str) -> Caller:
    return Caller(shell.gid(name), name, name == "human")


async def send_many(shell: RuntimeHost, *sends: schema.Send, sender: str = "human") -> list[schema.Sent]:
    request = schema.SendMany(list(sends))
    return (
        await InspectMethods(shell.executor).sending.send_many(request, caller_of(shell, sender), CONNECTION)
    ).results


def states(sent: list[schema.Sent]) -> list[str]:
    return [status.state for each in sent for status in each.messages]


async def test_send_many_preserves_order_across_hosts(tmp_path: Path) -> None:
    memory = MemoryBroker()
    async with running("beta", tmp_path, memory, REMOTE_AGENTS) as beta, running("alpha", tmp_path, memory) as alpha:
        await until(lambda: alpha.gateway.roster.remote_entities, "beta's roster")
        bodies = [b"number %d" % number for number in range(100)]
        sent = await send_many(alpha, *[schema.Send(to=["worker@beta"], body=body) for body in bodies])
        assert not any(each.error for each in sent)
        assert set(states(sent)) <= {"waiting", "injected"}
        ids = [status.msg_id for each in sent for status in each.messages]
        assert ids == sorted(set(ids))
        listed = await InspectMethods(alpha.executor).inbox(
            schema.Inbox(sent=True, limit=100), caller_of(alpha, "human"), CONNECTION
        )
        assert [view.msg_id for view in listed.messages] == ids[::-1]
        pane = beta.panes[beta.gid("worker")]
        await until(lambda: len(pane.texts) == 100, "all texts")
        shown = [text.framed for text in pane.texts]
        assert all(f"number {number}" in text for number, text in enumerate(shown)), shown[:2]
        rows = [await alpha.store.sent(MsgId(id_), beta.gid("worker")) for id_ in ids]
        assert all(row and row.wire_leaf for row in rows)


async def test_sent_messages_are_listed_with_a_preview(tmp_path: Path) -> None:
    bodies = {
        b"short": "short",
        b"two\nlines\x1b": "two lines",
        b"x" * 60: "x" * 60,
        b"x" * 61: "x" * 59 + "…",
        "ä".encode() * 40: "ä" * 29 + "…",
        b"\xff\x00\xfe": "",
    }
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as alpha:
        await send_many(alpha, *[schema.Send(to=["worker"], body=body) for body in bodies])
        listed = await InspectMethods(alpha.executor).inbox(
            schema.Inbox(sent=True), caller_of(alpha, "human"), CONNECTION
        )
        previews = [view.preview for view in listed.messages[::-1]]
        assert previews == [*bodies.values()]


async def test_invalid_message_fails_without_affecting_the_rest(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        sent = await send_many(
            shell,
            schema.Send(to=["worker"], body=b"good"),
            schema.Send(to=["wroker"], body=b"no such name"),
            schema.Send(to=[], body=b"for nobody"),
            schema.Send(to=["worker"], body=b"x", expires_s=-1.0),
            schema.Send(to=["worker"], body=b"x", any=True, live=True),
            schema.Send(to=["worker"], body=b"x" * 300_000),
            schema.Send(to=["worker", "lead"], body=b"for two"),
        )
        reasons = [each.error.reason if each.error else "" for each in sent]
        assert reasons == ["", "no-such-recipient", "usage", "lifetime", "usage", "oversize", ""]
        assert all(each.error.message and each.error.exit_code in (2, 3) for each in sent if each.error)
        assert sent[1].error is not None
        assert "worker" in sent[1].error.hint
        assert [len(each.messages) for each in sent] == [1, 0, 0, 0, 0, 0, 2]
        assert shell.gateway.ledger.queue(shell.gid("worker")).count == 2


async def test_unreachable_broker_is_reported_for_each_message(tmp_path: Path) -> None:
    memory = MemoryBroker()
    async with running("beta", tmp_path, memory, REMOTE_AGENTS), running("alpha", tmp_path, memory) as alpha:
        await until(lambda: alpha.gateway.roster.remote_entities, "beta's roster")
    async with running("alpha", tmp_path, memory, connected=False) as alpha:
        sent = await send_many(alpha, *[schema.Send(to=["worker@beta"], body=b"one")] * 3)
        statuses = [status for each in sent for status in each.messages]
        assert [(w.state, w.reason, w.exit_code) for w in statuses] == [("failed", "broker-unreachable", 8)] * 3


async def test_idempotency_key_applies_within_and_across_calls(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        one, two = schema.Send(to=["worker"], body=b"1", key="a"), schema.Send(to=["worker"], body=b"2", key="b")
        first = await send_many(shell, one, two, one)
        shell.gateway.components.outbound.keys.clear()  # as after a restart: only the store knows them
        again = await send_many(shell, two, one, schema.Send(to=["worker"], body=b"other", key="a"))
        ids = [[status.msg_id for status in each.messages] for each in (*first, *again)]
        assert ids[0] == ids[2] == ids[4]
        assert ids[1] == ids[3]
        assert again[2].error is not None
        assert again[2].error.reason == "key-conflict"
        assert shell.gateway.ledger.queue(shell.gid("worker")).count == 2


async def test_send_many_can_schedule_a_message(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        now, later = await send_many(
            shell, schema.Send(to=["worker"], body=b"1"), schema.Send(to=["worker"], body=b"2", after_s=600)
        )
        assert states([now, later]) == ["held", "scheduled"]
        assert later.messages[0].gid == shell.gid("worker")


async def test_loop_guard_checks_each_message_of_a_batch(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        same = [schema.Send(to=["worker"], body=b"again and again")] * 4
        sent = await send_many(shell, schema.Send(to=["worker"], body=b"new"), *same, sender="lead")
        lane = {row.msg_id: row.held for row in shell.gateway.ledger.queue(shell.gid("worker"))}
        assert [lane[MsgId(status.msg_id)] for each in sent for status in each.messages] == [""] * 3 + ["loop"] * 2


async def test_unidentified_caller_cannot_use_send_many(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        caller = Caller(problem="unidentified", hint="attach")
        request = schema.SendMany([schema.Send(to=["worker"], body=b"x")])
        with pytest.raises(CallError, match=caller.problem) as refused:
            await InspectMethods(shell.executor).sending.send_many(request, caller, CONNECTION)
        assert refused.value.reason == "no-identity"


@pytest.mark.parametrize("count", [0, 257])
def test_empty_or_oversized_batch_is_refused(count: int) -> None:
    line = {"to": ["worker"], "body": ""}
    request = {"jsonrpc": "2.0", "id": 1, "method": "send_many", "params": {"messages": [line] * count}}
    with pytest.raises(jsonrpc.BadRequest) as refused:
        jsonrpc.parse_params(jsonrpc.parse_request(msgspec.json.encode(request)))
    assert refused.value.body.message.startswith("send_many: messages")


async def test_each_batched_send_gets_its_own_result(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        (handler,) = InspectMethods(shell.executor).sending.batch_handlers().values()
        answers: dict[str, schema.SendResult | FleetTrioError] = {}
        names = ("worker", "wroker", "lead")
        items = [BatchItem(schema.Send(to=[name], body=b"x"), partial(answers.__setitem__, name)) for name in names]
        assert all(handler.accepts(one.params) for one in items)
        await handler.run(items, caller_of(shell, "human"), CONNECTION)
        assert isinstance(answers["wroker"], FleetTrioError)
        for name in ("worker", "lead"):
            result = answers[name]
            assert isinstance(result, schema.SendResult)
            assert [view.gid for view in result.messages] == [shell.gid(name)]
        assert Gid(shell.gid("lead")) in shell.gateway.roster.entities


@pytest.mark.parametrize("more", [{"key": "k"}, {"supersedes": "@last"}, {"cwd": "/"}, {"paths": ["a"]}])
async def test_send_that_needs_a_lookup_is_not_batched(tmp_path: Path, more: dict[str, object]) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        (handler,) = InspectMethods(shell.executor).sending.batch_handlers().values()
        plain = {"to": ["worker"], "body": ""}
        assert handler.accepts(msgspec.convert(plain, schema.Send))
        assert not handler.accepts(msgspec.convert({**plain, **more}, schema.Send))
