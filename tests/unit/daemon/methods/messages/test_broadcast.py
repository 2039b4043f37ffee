"""Summarising, listing, retrying and cancelling a broadcast."""

from pathlib import Path

import pytest

from fleettrio import schema
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.daemon.socket.jsonrpc import CallError
from tests.support.api.callers import CONNECTION, caller_of
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import running

AGENTS = [agent("worker", "alpha", takes="pull", transport="pull", groups=("all",))]


async def test_failed_broadcast_can_be_retried_only_with_the_same_body(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages = InspectMethods(shell.executor)
        sent = await messages.sending.broadcast(schema.Broadcast(body=b"hear"), caller_of(shell, "human"), CONNECTION)
        head, *members = sent.messages
        assert (head.is_head, head.state, head.exit_code, head.recipient) == (True, "failed", 8, "everybody")
        assert "broker-unreachable" in head.sentence
        assert {member.recipient for member in members} == {"worker@alpha"}
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=True) as shell:
        messages, operator = InspectMethods(shell.executor), caller_of(shell, "human")
        with pytest.raises(CallError) as mismatch:
            await messages.sending.retry(schema.Retry(head.short, b"other"), operator, CONNECTION)
        assert mismatch.value.reason == "other-body"
        again = await messages.sending.retry(schema.Retry(head.short, b"hear"), operator, CONNECTION)
        assert (again.messages[0].state, again.messages[0].exit_code) == ("done", 0)
        with pytest.raises(CallFailed) as refused:
            await messages.sending.retry(schema.Retry(head.short, b"hear"), operator, CONNECTION)
        assert refused.value.reason == "not-retryable"


async def test_cancel_recalls_a_broadcast_from_pending_recipients(tmp_path: Path) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, connected=False) as shell:
        messages, operator = InspectMethods(shell.executor), caller_of(shell, "human")
        sent = await messages.sending.broadcast(schema.Broadcast(body=b"hear"), operator, CONNECTION)
        shown = await messages.cancel(schema.Cancel(sent.messages[0].short), operator, CONNECTION)
        head, *members = shown.messages
        assert [member.state for member in members] == ["recalled"]
        assert head.sentence.startswith("1 of 1 cancelled")
        listed = await messages.inbox(schema.Inbox(sent=True), operator, CONNECTION)
        assert [view.is_head for view in listed.messages] == [True, False]
