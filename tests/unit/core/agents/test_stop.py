"""STOP handling: authorisation, in-flight writes, queued messages and recovery."""

import pytest

from fleettrio.core.agents.stop import KEEPS_RUNNING, TRANSPORT_DETAILS
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.core.model.rows import SpawnState
from tests.support.core.builders import Host, World, agent, summarise
from tests.support.core.messages import send_task
from tests.support.core.spawning import control_state, hosts, launched, ready, signed_stop, spawn, spawned, stop


def running(*grants: str) -> tuple[World, Host, Host]:
    world, alpha, beta = hosts(*grants)
    spawn(alpha)
    world.settle()
    ready(beta)
    world.settle()
    return world, alpha, beta


def test_spawning_host_can_stop_agent_and_gets_receipt_when_it_ends() -> None:
    world, alpha, beta = running()
    msg_id = stop(alpha, spawned(beta))
    world.settle()
    assert alpha.sent_state(msg_id) == "confirmed"
    assert beta.gateway.roster.entities[spawned(beta)].status == "stopping"
    assert alpha.remote_entities[spawned(beta)].status == "stopping"
    assert summarise(beta.run(ev.AgentEnded(spawned(beta), "its worktree was kept"))) == [
        "spawn ended(stopped)",
        "drop agent",
        "record done owed",
        "close inbox",
        "publish PRESENCE agent",
        "publish OUTCOME alpha done",
    ]
    world.settle()
    assert alpha.sent_state(msg_id) == "done"
    assert alpha.sent(msg_id).detail == "its worktree was kept"
    assert spawned(beta) not in alpha.remote_entities


def test_stop_fails_queued_messages_and_refuses_new_ones() -> None:
    world, alpha, beta = running()
    waiting, _ = send_task(alpha, beta, "coder@beta")
    actions = beta.receive(signed_stop(alpha, beta, spawned(beta)))
    assert summarise(actions) == [
        "commit waiting",
        "spawn stopping(stopped)",
        "agent coder stopping",
        "record failed(recipient-gone) owed",
        "unwatch coder",
        "publish PRESENCE agent",
        "publish FAILED alpha",
        "endagent",
        "ack",
    ]
    world.settle()
    assert alpha.sent_state(waiting) == "failed(recipient-gone)"
    _late, actions = send_task(alpha, beta, "coder@beta")
    assert "note refused recipient-gone" in summarise(actions)
    beta.send("coder")
    assert summarise(beta.last) == ["sent failed(recipient-gone)", "resolve failed(recipient-gone)"]


@pytest.mark.parametrize(
    ("outcome", "expected"), [("submitted", "injected"), ("nothing-written", "failed(recipient-gone)")]
)
def test_in_flight_write_completes_before_program_is_terminated(outcome: str, expected: str) -> None:
    world, alpha, beta = running()
    msg_id, _ = send_task(alpha, beta, "coder@beta")
    beta.run(ev.AgentReserved(spawned(beta), msg_id))
    summary = summarise(beta.receive(signed_stop(alpha, beta, spawned(beta))))
    assert "endagent" not in summary
    actions = beta.run(ev.Injected(spawned(beta), msg_id, outcome, "tmux"))
    assert summarise(actions)[-1] == "endagent"
    world.settle()
    assert alpha.sent_state(msg_id) == expected


def test_stopping_a_starting_agent_fails_its_spawn_request() -> None:
    world, alpha, beta = hosts()
    request = spawn(alpha)
    world.settle()
    launched(beta)
    msg_id = stop(alpha, spawned(beta))
    world.settle()
    assert alpha.sent_state(request) == "failed(stopped)"
    assert beta.run(ev.SpawnReady(spawned(beta))) == []
    beta.run(ev.AgentEnded(spawned(beta)))
    world.settle()
    assert alpha.sent_state(msg_id) == "done"
    assert beta.gateway.roster.starting == {}
    assert spawned(beta) not in beta.entities


@pytest.mark.parametrize("grants", [("spawn:other",), ("ask",)])
def test_stop_without_grant_is_refused(grants: tuple[str, ...]) -> None:
    _, alpha, beta = hosts(*grants)
    summary = summarise(beta.receive(signed_stop(alpha, beta, beta.gid("worker"))))
    assert summary[0] == "note refused not-authorised"
    assert beta.gateway.roster.entities[beta.gid("worker")].status == "idle"


def test_incoming_stop_for_operator_or_gateway_is_refused() -> None:
    _, alpha, beta = hosts("stop")
    for gid in (beta.gid("human"), beta.gateway.settings.me.gid):
        assert summarise(beta.receive(signed_stop(alpha, beta, gid)))[0] == "note refused not-an-agent"


@pytest.mark.parametrize("at", ["alpha", "beta"])
def test_stopping_operator_or_gateway_fails_without_sending_request(at: str) -> None:
    _, alpha, beta = hosts("stop")
    target = {"alpha": alpha, "beta": beta}[at]
    messages = set()
    for gid in (target.gid("human"), target.gateway.settings.me.gid):
        stop(alpha, gid, at)
        (refused,) = alpha.last
        assert isinstance(refused, do.Fail)
        assert refused.reason == "not-an-agent"
        assert at in refused.message
        messages.add(refused.message)
        assert refused.hint
    assert len(messages) == 2, "the error distinguishes the operator from the gateway"


def test_header_and_body_must_name_the_same_agent() -> None:
    _, alpha, beta = running("spawn:coder")
    summary = summarise(beta.receive(signed_stop(alpha, beta, beta.gid("worker"), spawned(beta))))
    assert summary[0] == "note refused malformed"


def test_attached_agent_is_removed_but_its_program_keeps_running() -> None:
    world, alpha, beta = hosts("stop")
    msg_id = stop(alpha, beta.gid("worker"))
    world.settle()
    assert alpha.sent_state(msg_id) == "done"
    assert alpha.sent(msg_id).detail == KEEPS_RUNNING
    assert beta.gid("worker") not in beta.entities


def test_stopping_unknown_agent_fails() -> None:
    world, alpha, beta = hosts("stop")
    msg_id = stop(alpha, beta.gid("nobody"))
    world.settle()
    assert alpha.sent_state(msg_id) == "failed(recipient-gone)"


def test_concurrent_stops_complete_together() -> None:
    world, alpha, beta = running()
    first, second = stop(alpha, spawned(beta)), stop(alpha, spawned(beta))
    world.settle()
    assert sum(isinstance(a, do.EndAgent) for a in beta.gateway.components.stops.start(beta.clock.now)) == 1
    beta.run(ev.AgentEnded(spawned(beta)))
    world.settle()
    assert (alpha.sent_state(first), alpha.sent_state(second)) == ("done", "done")


def test_stop_resumes_after_crash() -> None:
    world, alpha, beta = running()
    msg_id = stop(alpha, spawned(beta))
    world.settle()
    assert summarise(beta.start())[-1] == "endagent"
    beta.open()
    beta.run(ev.AgentEnded(spawned(beta)))
    world.settle()
    assert alpha.sent_state(msg_id) == "done"
    assert beta.gateway.spawns.rows[spawned(beta)].state is SpawnState.ENDED


def test_stop_of_starting_agent_resumes_after_crash() -> None:
    world, alpha, beta = hosts()
    spawn(alpha)
    world.settle()
    msg_id = stop(alpha, spawned(beta))
    world.settle()
    assert summarise(beta.start())[-1] == "endagent"
    beta.open()
    beta.run(ev.AgentEnded(spawned(beta)))
    world.settle()
    assert alpha.sent_state(msg_id) == "done"


def test_note_on_the_worktree_survives_a_store_failure() -> None:
    world, alpha, beta = running()
    msg_id = stop(alpha, spawned(beta))
    world.settle()
    beta.store_broken = True
    beta.run(ev.AgentEnded(spawned(beta), "kept"))
    beta.run(ev.SessionClosed(1, "store"))
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    beta.open()
    world.settle()
    assert (alpha.sent_state(msg_id), alpha.sent(msg_id).detail) == ("done", "kept")


def test_duplicate_stop_is_only_acknowledged() -> None:
    _world, alpha, beta = running()
    parsed = signed_stop(alpha, beta, spawned(beta))
    beta.receive(parsed)
    assert summarise(beta.receive(parsed)) == ["ack"]
    beta.run(ev.AgentEnded(spawned(beta)))
    assert control_state(beta, parsed.envelope.msg_id) == "done"


@pytest.mark.parametrize(
    ("changes", "detail"),
    [
        ({"transport": "tmux"}, KEEPS_RUNNING),
        ({"transport": "pull", "takes": "pull", "pid": 7}, KEEPS_RUNNING),
        ({"transport": "pull", "takes": "pull"}, TRANSPORT_DETAILS["pull"]),
        ({"transport": "process"}, TRANSPORT_DETAILS["process"]),
    ],
)
def test_stop_receipt_detail_depends_on_transport(changes: dict[str, object], detail: str) -> None:
    _, _, beta = hosts()
    beta.run(AttachRequested(beta.call(), agent("more", "beta", **changes)))
    msg_id = stop(beta, beta.gid("more"))
    assert (beta.sent_state(msg_id), beta.sent(msg_id).detail) == ("done", detail)


def test_stopped_spawn_receipt_contains_agent_name() -> None:
    world, alpha, beta = hosts()
    request = spawn(alpha, name="slow2")
    world.settle()
    beta.receive(signed_stop(alpha, beta, spawned(beta)))
    world.settle()
    assert (alpha.sent_state(request), alpha.sent(request).detail) == ("failed(stopped)", "slow2")


@pytest.mark.parametrize("how", ["attach", "detach", "forget"])
def test_stopping_agent_rejects_attach_and_detach_and_still_stops(how: str) -> None:
    _, _, beta = hosts()
    beta.run(AttachRequested(beta.call(), agent("more", "beta")))
    msg_id = beta.send("more")
    beta.ready(msg_id, "more")
    stopped = stop(beta, beta.gid("more"))
    call, gid = beta.call(), beta.gid("more")
    request = (
        AttachRequested(call, agent("more", "beta")) if how == "attach" else DetachRequested(call, gid, how == "forget")
    )
    beta.run(request)
    refused = beta.results[call]
    assert isinstance(refused, do.Fail)
    assert refused.reason == "stopping"
    assert "more" in refused.message
    beta.finish_write(msg_id, "more")
    assert (beta.sent_state(stopped), beta.sent_state(msg_id), gid in beta.entities) == ("done", "injected", False)


@pytest.mark.parametrize("is_spawned", [True, False])
def test_stop_ends_open_tasks_and_releases_claims(is_spawned):
    world, alpha, beta = running("stop", "spawn:coder")
    name, gid = ("coder", spawned(beta)) if is_spawned else ("worker", beta.gid("worker"))
    task = alpha.send(f"{name}@beta", sender="lead", claim="beta:key")
    world.settle()
    beta.inject(task, "new" if is_spawned else name)
    world.settle()
    call, claims = alpha.await_answer(task, "lead"), beta.gateway.components.claims.rows
    assert claims["key"].holder == gid

    stop(alpha, gid)
    world.settle()
    if is_spawned:
        assert claims["key"].holder == gid  # its program is still running
        beta.run(ev.AgentEnded(gid))
        world.settle()

    assert [row.answer for row in alpha.results[call].rows] == ["ended"]
    assert "key" not in claims
