"""Each scenario produces its recorded RabbitMQ transcript, both on RabbitMQ and on the model.

To record the transcripts again, run the `fast` cases with `FLEETTRIO_RECORD=1` and review the diff.
"""

from __future__ import annotations

import inspect
import json
import os
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

from fleettrio.testing.broker_node import BrokerNode
from tests.integration.broker.contract.backends import RabbitRunner, Runner
from tests.integration.broker.contract.context import Line, Scenario
from tests.integration.broker.contract.scenarios import (
    confirms,
    dead_letters,
    deliveries,
    interruptions,
    locks,
    logins,
    routes,
)
from tests.support.amqp_paths import IO_PATHS

TRANSCRIPTS = Path(__file__).parent / "transcripts"
MODULES: tuple[ModuleType, ...] = (confirms, dead_letters, deliveries, interruptions, locks, routes)
RABBITMQ_ONLY: tuple[ModuleType, ...] = (logins,)
"""Scenarios for features that the model lacks."""
IS_RECORDING = bool(os.environ.get("FLEETTRIO_RECORD"))


def scenarios(modules: tuple[ModuleType, ...]) -> Iterator[tuple[str, str, Scenario]]:
    for module in modules:
        name = module.__name__.rpartition(".")[2]
        for title, scenario in vars(module).items():
            if inspect.iscoroutinefunction(scenario) and scenario.__module__ == module.__name__ and title[0] != "_":
                yield name, title, scenario


ALL = list(scenarios(MODULES))
CLASSIC_ONLY = {
    # A quorum queue's length limit is approximate.
    "expiry_frees_queue_capacity",
    "full_dead_letter_queue_loses_messages",
    # Its stopped consumer keeps what it has prefetched, or requeues everything.
    "ack_after_cancel_triggers_no_delivery",
    "deliveries_can_be_settled_after_cancel",
    "requeued_message_keeps_its_position",
    "unacked_message_expires_only_after_requeue",
    # It counts a fetched message as a consumer.
    "released_messages_go_to_a_waiting_consumer",
}
QUORUM = [each for each in scenarios((dead_letters, deliveries, routes)) if each[1] not in CLASSIC_ONLY]
LOGINS = list(scenarios(RABBITMQ_ONLY))


def recorded(module: str) -> dict[str, list[Line]]:
    file = TRANSCRIPTS / f"{module}.json"
    return json.loads(file.read_text()) if file.exists() else {}


def record(module: str, title: str, transcript: list[Line]) -> None:
    known = {**recorded(module), title: transcript}
    titles = [each for name, each, _ in (*ALL, *LOGINS) if name == module]
    lines = [
        f" {json.dumps(each)}: [\n" + ",\n".join(f"  {json.dumps(line)}" for line in known[each]) + "\n ]"
        for each in titles
        if each in known
    ]
    TRANSCRIPTS.mkdir(exist_ok=True)
    (TRANSCRIPTS / f"{module}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


@pytest.mark.parametrize(("module", "title", "scenario"), ALL, ids=[title for _, title, _ in ALL])
def test_transcript_matches_recording(runner: Runner, module: str, title: str, scenario: Scenario) -> None:
    compare(runner, module, title, scenario)


@pytest.mark.parametrize("io_path", IO_PATHS)
@pytest.mark.parametrize(("module", "title", "scenario"), LOGINS, ids=[title for _, title, _ in LOGINS])
def test_login_transcript_matches_recording(
    broker: BrokerNode, vhost: str, io_path: str, module: str, title: str, scenario: Scenario
) -> None:
    runner = RabbitRunner(broker, vhost, io_path)
    runner.add_logins("alpha", "beta", reporter="alpha")
    compare(runner, module, title, scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("module", "title", "scenario"), QUORUM, ids=[title for _, title, _ in QUORUM])
def test_quorum_queues_give_the_same_transcript(broker, vhost, module, title, scenario):
    transcript = RabbitRunner(broker, vhost, "fast", "quorum").run(scenario)
    assert json.loads(json.dumps(transcript)) == recorded(module)[title]


def compare(runner: Runner, module: str, title: str, scenario: Scenario) -> None:
    transcript = json.loads(json.dumps(runner.run(scenario)))
    if IS_RECORDING and runner.name == "fast":
        record(module, title, transcript)
    assert transcript == recorded(module)[title]


def test_scenarios_and_transcripts_correspond() -> None:
    assert len(ALL) >= 40
    defined = {(module, title) for module, title, _ in (*ALL, *LOGINS)}
    assert {(file.stem, title) for file in TRANSCRIPTS.iterdir() for title in recorded(file.stem)} == defined
