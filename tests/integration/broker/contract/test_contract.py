"""Each scenario produces its recorded RabbitMQ transcript, both on RabbitMQ and on the model.

The transcripts and the model follow RabbitMQ 3.10. Subfolders hold the transcripts that differ on RabbitMQ 4, which:

- orders `x-death` fields differently, discards a publisher's `x-death`, and keeps `CC` on every dead letter;
- applies topic permissions to `CC` keys;
- marks a dead letter from a quorum queue as redelivered.

To record the transcripts again, run the `fast` and quorum cases on each version, oldest first, with
`FLEETTRIO_RECORD=1`, and review the diff.
"""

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
from tests.support.external_broker import is_rabbitmq_4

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
OF_BROKER = list(scenarios((dead_letters, locks, routes)))
"""These show mainly RabbitMQ's own rules, which no commit changes. So CI runs them only on the model."""
OF_ADAPTER = [each for each in ALL if each not in OF_BROKER]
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
NEEDS_RABBITMQ = {
    "alarm_blocks_only_the_publisher_at_its_next_message": "raises a memory alarm",
    "alarm_lets_a_fully_read_message_through": "raises a memory alarm",
    "consumers_are_not_notified_of_an_alarm": "raises a memory alarm",
    "consumer_timeout_closes_the_channel_and_requeues": "changes the node's consumer timeout",
    "consumer_timeout_ignores_idle_consumers": "changes the node's consumer timeout",
    "consumer_timeout_requeues_browsed_messages": "changes the node's consumer timeout",
    "byte_limit_nacks_only_messages_that_do_not_fit": "LavinMQ's byte limit counts more than the bodies",
    "drop_head_drops_until_within_the_byte_limit": "LavinMQ's byte limit counts more than the bodies",
    "expired_message_behind_the_head_stays_and_is_counted": "LavinMQ expires no message while its consumer is full",
    "saturated_consumer_rejoins_the_rotation_last": "LavinMQ's consumers take no fixed turns",
    "browsing_ignores_exclusive_consumers_and_prefetch": "LavinMQ refuses to browse a queue in exclusive use",
    "exclusive_queue_is_locked_for_other_connections": "LavinMQ also refuses to unbind what is not bound",
    "redeclaring_with_different_arguments_fails": "only RabbitMQ's text names the argument that differs",
    "consumers_survive_a_declaration_mismatch": "only RabbitMQ's text names the argument that differs",
    "x_death_wire_format": "LavinMQ orders the fields differently",
    "incremented_x_death_wire_format": "LavinMQ orders the fields differently",
    "host_cannot_impersonate_others_or_bypass_the_exchanges": "LavinMQ has no topic permissions",
}
"""The scenarios that do not run on an external broker, and why."""


def cases(chosen: list[tuple[str, str, Scenario]]) -> list[object]:
    found = []
    for module, title, scenario in chosen:
        marks = [pytest.mark.needs_rabbitmq(NEEDS_RABBITMQ[title])] if title in NEEDS_RABBITMQ else []
        found.append(pytest.param(module, title, scenario, id=title, marks=marks))
    return found


def folders(runner: Runner) -> list[Path]:
    """Return the folders with the runner's transcripts. A later one overrides those before it."""
    if not isinstance(runner, RabbitRunner) or not is_rabbitmq_4(runner.broker):
        return [TRANSCRIPTS]
    variants = ("rabbitmq-4", "rabbitmq-4-quorum") if runner.queue_type == "quorum" else ("rabbitmq-4",)
    return [TRANSCRIPTS, *(TRANSCRIPTS / variant for variant in variants)]


def recorded(module: str, *layers: Path) -> dict[str, list[Line]]:
    files = (folder / f"{module}.json" for folder in layers)
    return {title: lines for file in files if file.exists() for title, lines in json.loads(file.read_text()).items()}


def record(module: str, title: str, transcript: list[Line], layers: list[Path]) -> None:
    *earlier, folder = layers
    known = {**recorded(module, folder), title: transcript}
    if transcript == recorded(module, *earlier).get(title):
        del known[title]
    titles = [each for name, each, _ in (*ALL, *LOGINS) if name == module]
    lines = [
        f" {json.dumps(each)}: [\n" + ",\n".join(f"  {json.dumps(line)}" for line in known[each]) + "\n ]"
        for each in titles
        if each in known
    ]
    file = folder / f"{module}.json"
    file.unlink(missing_ok=True)
    if lines:
        folder.mkdir(exist_ok=True)
        file.write_text("{\n" + ",\n".join(lines) + "\n}\n")


@pytest.mark.parametrize(("module", "title", "scenario"), cases(OF_ADAPTER))
def test_transcript_matches_recording(runner: Runner, module: str, title: str, scenario: Scenario) -> None:
    compare(runner, module, title, scenario)


@pytest.mark.parametrize(
    "runner",
    [pytest.param("fast", marks=pytest.mark.release), pytest.param("stock", marks=pytest.mark.release), "model"],
    indirect=True,
)
@pytest.mark.parametrize(("module", "title", "scenario"), cases(OF_BROKER))
def test_transcript_of_a_brokers_rule_matches_recording(
    runner: Runner, module: str, title: str, scenario: Scenario
) -> None:
    compare(runner, module, title, scenario)


@pytest.mark.parametrize("io_path", IO_PATHS)
@pytest.mark.parametrize(("module", "title", "scenario"), cases(LOGINS))
def test_login_transcript_matches_recording(
    broker: BrokerNode, vhost: str, io_path: str, module: str, title: str, scenario: Scenario
) -> None:
    runner = RabbitRunner(broker, vhost, io_path)
    runner.add_logins("alpha", "beta", reporter="alpha")
    compare(runner, module, title, scenario)


@pytest.mark.release_variants
@pytest.mark.parametrize(("module", "title", "scenario"), QUORUM, ids=[title for _, title, _ in QUORUM])
@pytest.mark.needs_rabbitmq("uses quorum queues")
def test_quorum_queues_give_the_same_transcript(broker, vhost, module, title, scenario):
    compare(RabbitRunner(broker, vhost, "fast", "quorum"), module, title, scenario)


def compare(runner: Runner, module: str, title: str, scenario: Scenario) -> None:
    transcript, layers = json.loads(json.dumps(runner.run(scenario))), folders(runner)
    # Quorum queues on 3.10 have no folder: they must match the classic recording.
    if IS_RECORDING and runner.name == "fast" and (runner.queue_type == "classic" or len(layers) > 1):
        record(module, title, transcript, layers)
    assert transcript == recorded(module, *layers)[title]


def test_scenarios_and_transcripts_correspond() -> None:
    assert len(ALL) >= 40
    defined = {(module, title) for module, title, _ in (*ALL, *LOGINS)}
    assert set(NEEDS_RABBITMQ) <= {title for _, title in defined}
    for pattern in ("*.json", "**/*.json"):
        files = TRANSCRIPTS.glob(pattern)
        assert {(file.stem, title) for file in files for title in recorded(file.stem, file.parent)} == defined
