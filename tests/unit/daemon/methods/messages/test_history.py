"""The `history` method and the kept text of every kind of send, on hosts with a real store."""

import pytest

from fleettrio import schema
from fleettrio.core.model.actions import RecordEntity
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.model.settings import InboxLimits
from fleettrio.daemon.fleet.publish import PublishQueue
from fleettrio.daemon.methods.messages.history import HistoryMethods
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.transports.text.frame import unframe
from tests.support.api.callers import CONNECTION, caller_of
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.hostile_corpus import HOSTILE, leaks
from tests.support.runtime_host import running, two_hosts, until

AGENTS = [
    agent(name, "alpha", takes="pull", transport="pull", groups=("team",)) for name in ("lead", "worker", "stranger")
]


class Api:
    def __init__(self, shell):
        self.shell = shell
        self.methods = InspectMethods(shell.executor).methods() | HistoryMethods(shell.executor).methods()

    async def call(self, name, method, **params):
        return await self.methods[method](schema.METHODS[method][0](**params), caller_of(self.shell, name), CONNECTION)

    async def send(self, name, to, body, **fields):
        return (await self.call(name, "send", to=[to], body=body, **fields)).messages[0]

    async def lines(self, name, **params):
        return [(one.sender, one.to, one.text) for one in (await self.call(name, "history", **params)).messages]

    async def refusal(self, name, method, **params):
        with pytest.raises(CallError) as refused:
            await self.call(name, method, **params)
        return refused.value.reason


@pytest.fixture
async def api(tmp_path):
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS, limits=InboxLimits(messages=3)) as shell:
        yield Api(shell)


async def test_local_messages_appear_once_and_only_to_their_parties(api):
    task = await api.send("lead", "worker", b"task")
    await api.call("worker", "pull")
    await api.call("worker", "reply", re=task.msg_id, body=b"done")
    await api.call("lead", "broadcast", group="team", body=b"news")
    conversation = [("lead@alpha", "worker@alpha", "task"), ("worker@alpha", "lead@alpha", "done")]
    (news,) = await api.lines("stranger")
    assert news[::2] == ("lead@alpha", "news")
    for name in ("lead", "worker", "human"):
        assert await api.lines(name) == [*conversation, news]
        assert (await api.call(name, "history")).messages[0].state == "answered"
    assert await api.lines("human", trace=task.short) == conversation
    for filters in ({"search": "task"}, {"trace": task.trace_id}):
        assert await api.lines("stranger", **filters) == []
    assert await api.lines("stranger", agent="lead") == [news]
    assert await api.lines("stranger", agent="worker") == []
    assert await api.refusal("stranger", "body", id=task.msg_id) == "not-yours"
    assert await api.refusal("lead", "history", agent="wroker") == "no-such-recipient"


async def test_removed_agent_is_still_named_and_found(api):
    await api.send("worker", "lead", b"goodbye")
    executor = api.shell.executor
    await executor.store.submit([RecordEntity(AGENTS[1])], executor.clock.now().wall).done()
    await executor.handle(DetachRequested(executor.calls.new(), api.shell.gid("worker"), forget=True))
    await until(lambda: api.shell.gid("worker") not in api.shell.gateway.roster.entities)
    for address in ("worker", "worker@alpha"):
        assert await api.lines("human", agent=address) == [("worker@alpha", "lead@alpha", "goodbye")]


async def test_text_is_sanitised_and_quoted_for_an_agent(api):
    await api.send("worker", "lead", b"\n".join(HOSTILE.values())[:16_000])
    await api.send("lead", "worker", b"mine")
    theirs, mine = (await api.call("lead", "history", framed=True)).messages
    assert (leaks(theirs.text), unframe(theirs.framed), mine.framed) == ([], theirs.text, "")


async def test_message_refused_by_a_full_inbox_is_retried_without_its_body(api):
    *_, refused = [await api.send("lead", "worker", b"task %d" % number) for number in range(4)]
    assert (refused.state, refused.reason) == ("failed", "inbox-full")
    await api.call("worker", "confirm", cursor=(await api.call("worker", "pull")).cursor)
    assert (await api.call("lead", "retry", id=refused.msg_id)).messages[0].exit_code == 0
    assert [message.body for message in (await api.call("worker", "pull")).messages] == [b"task 3"]
    assert len(await api.lines("lead")) == 4


async def test_pool_task_appears_once_before_and_after_an_agent_gets_it(api):
    task = await api.send("lead", "worker", b"any task", any=True)
    assert [text for *_, text in await api.lines("lead")] == ["any task"]
    await api.call("worker", "pull", wait_s=10)
    assert await api.lines("lead") == await api.lines("worker") == [("lead@alpha", "worker@alpha", "any task")]
    assert (await api.call("lead", "body", id=task.msg_id)).body == b"any task"


async def test_text_is_kept_when_the_publisher_never_gets_the_message(tmp_path, monkeypatch):
    async with two_hosts(tmp_path, MemoryBroker()) as (alpha, _):
        api, queue = Api(alpha), alpha.executor.session.data.publishes
        assert isinstance(queue, PublishQueue)
        with monkeypatch.context() as patched:
            patched.setattr(queue, "_capacity", 0)
            failed = await api.send("lead", "worker@beta", b"too busy")
        assert (failed.state, failed.reason) == ("failed", "busy")
        assert (await api.call("lead", "retry", id=failed.msg_id)).messages[0].exit_code == 0
        assert await api.lines("lead") == [("lead@alpha", "worker@beta", "too busy")]


async def test_failed_and_queued_sends_are_in_the_history_while_the_link_is_down(tmp_path):
    async with two_hosts(tmp_path, MemoryBroker()):
        pass
    async with running("alpha", tmp_path, MemoryBroker(), AGENTS[:1], connected=False) as alpha:
        api = Api(alpha)
        await api.send("lead", "worker@beta", b"now")
        await api.send("lead", "worker@beta", b"later", queue=True)
        await api.call("lead", "broadcast", group="all", body=b"everyone")
        found = (await api.call("lead", "history")).messages
        assert [(one.text, one.state) for one in found] == [
            ("now", "failed"),
            ("later", "queued"),
            ("everyone", "failed"),
        ]
