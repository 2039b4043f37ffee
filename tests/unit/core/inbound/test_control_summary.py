"""Both hosts store the same command-line style summary of a control request."""

import pytest

from fleettrio.core.inbound.control_summary import summarise_request
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.requests import PauseRequested
from fleettrio.ids import MsgId
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import FLEET, TRACE, Host
from tests.support.core.spawning import hosts, ready, spawn, spawned, stop


def summaries(sender: Host, to: Host, msg_id: MsgId) -> list[str]:
    return [sender.sent(msg_id).about, to.ledger[msg_id, gateway_of(FLEET, to.name)].about]


def test_spawn_summary_names_profile_and_stop_summary_names_removed_agent() -> None:
    world, alpha, beta = hosts()
    started = spawn(alpha, name="w3")
    world.settle()
    ready(beta)
    world.settle()
    ended = stop(alpha, spawned(beta))
    world.settle()
    assert summaries(alpha, beta, started) == ["spawn coder as w3", "spawn coder as w3"]
    assert summaries(alpha, beta, ended) == ["stop w3@beta", "stop w3@beta"]


@pytest.mark.parametrize(
    ("target", "on", "summary"),
    [("all", True, "pause --all"), ("beta", False, "resume beta"), (TRACE, True, f"pause {TRACE}")],
)
def test_pause_summary_names_its_target(target: str, on: bool, summary: str) -> None:
    world, alpha, beta = hosts("pause")
    msg_id = alpha.new_id()
    alpha.run(
        PauseRequested(
            call=alpha.call(),
            sender=alpha.gid("human"),
            host=beta.name,
            target=target,
            on=on,
            msg_id=msg_id,
            trace_id=TRACE,
        )
    )
    world.settle()
    assert summaries(alpha, beta, msg_id) == [summary, summary]


@pytest.mark.parametrize("kind", [Kind.SPAWN, Kind.STOP, Kind.PAUSE, Kind.SEND, "LATER"])
def test_other_kinds_and_malformed_bodies_have_no_summary(kind: str) -> None:
    _, alpha, _ = hosts()
    assert summarise_request(kind, b"\xa1\x00", alpha.gateway.roster) == ""
