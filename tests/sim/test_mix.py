"""Chosen combinations of features, and how the simulation selects and reports them (`tests.sim.mix`)."""

import datetime as dt
import functools
import itertools
import types

import msgspec
import pytest

from fleettrio.core.control.claims import Claims
from fleettrio.core.fleet.peer_records import PeerRecords
from fleettrio.schema.rotation import Rotate
from tests.sim.__main__ import first_seed, main
from tests.sim.checker import find_violations
from tests.sim.feature import Feature, revision
from tests.sim.history import Message, Party
from tests.sim.meetings import find_meetings
from tests.sim.messages import Messages
from tests.sim.mix import FEATURES, select_features, simulate
from tests.sim.report import can_meet, count_meetings
from tests.sim.run import Run, run_features
from tests.sim.world import World

FIVE = frozenset({"pools", "steering", "key changes", "files", "relays"})
SENDER, FIRST, SECOND = (Party(name, name, "alpha", is_push=True) for name in ("human", "w1", "w2"))


@pytest.mark.release
def test_guarantees_hold_for_pools_steering_key_changes_files_and_relays_under_faults():
    assert simulate(34, FIVE).violations == []


class TasksAfterARotation(Feature):
    """One relay's host rotates its key, and then sends tasks to the workers of the other."""

    def schedule(self):
        alpha, beta = self.world.hosts[:2]
        send = functools.partial(self.stage.sender.send_task, alpha.parties[0], beta.parties[2:], 300)
        self.world.after(0.0, lambda: alpha.process.rotate(Rotate(start=True, force=True)))
        for seconds in range(5, 50, 3):
            self.world.after(seconds, send)


@pytest.mark.release
def test_one_task_with_files_crosses_a_relay_under_a_new_key_and_is_steered():
    for seed in range(20):
        world = World(seed, has_files=True)
        world.faults.enabled.clear()
        run = run_features(world, [*(one for name, one in FEATURES.items() if name in FIVE), TasksAfterARotation])
        assert run.violations == [], seed
        if FIVE in run.meetings:
            return
    pytest.fail("the five features never acted on one message")


def test_seeds_select_every_pair_that_can_be_combined_and_no_other():
    selected = {pair for seed in range(200) for pair in itertools.combinations(select_features(seed), 2)}
    assert selected == {pair for pair in itertools.combinations(FEATURES, 2) if can_meet(*pair)}


class ClaimsAcrossARevocation(Feature):
    """The owner revokes a host while that host's claims are on their way."""

    def schedule(self):
        claimant = self.stage.features["messages"].claimant
        for number in range(100):
            self.world.after(1.0 + number / 1000, claimant.claim)
        for host in self.world.hosts:
            revised = msgspec.structs.replace(host.fleet, rev=2, **revision(host.fleet, set(), {}, {"gamma"}))
            self.world.after(1.1, functools.partial(host.apply, revised))
        self.world.history.record_revocations({"gamma"})


def test_a_claim_whose_cancellation_a_revocation_cut_off_lapses(monkeypatch):
    def violations():
        world = World(0)
        world.faults.enabled.clear()
        run = run_features(world, [Messages, ClaimsAcrossARevocation])
        return [one for one in run.violations if one.startswith("claim")]

    assert violations() == []
    monkeypatch.setattr(Claims, "is_lapsed", lambda *_: False)
    assert violations()


def deliver(world, number, to, sent_at, at):
    world.history.record_send(message := Message(number, f"m{number}", SENDER, to, "SEND", "idle", sent_at, 99.0))
    world.now = at
    world.history.record_injection(message.body.decode(), to, 1)
    return message


def feature(name, *numbers, is_route=False):
    return types.SimpleNamespace(name=name, is_route=is_route, touches=lambda message: message.number in numbers)


def test_features_meet_on_one_message_and_routes_also_at_one_agent():
    world = World(0)
    for number, to, sent_at in ((1, FIRST, 0.0), (2, FIRST, 1.0), (3, SECOND, 1.0), (4, FIRST, 9.0)):
        deliver(world, number, to, sent_at, sent_at + 2.0)
    routes = [feature(name, number, is_route=True) for number, name in enumerate(("a", "b", "elsewhere", "later"), 1)]
    meetings = find_meetings(world.history, [*routes, feature("files", 1), feature("only selected")])
    assert meetings == {frozenset({"a", "b"}), frozenset({"a", "files"})}


def test_each_pair_within_a_meeting_counts_as_met():
    run = Run(0, [], {}, 0, "", meetings=frozenset({frozenset({"files", "pools", "relays"})}))
    met = [pair for pair, count in count_meetings([run]).items() if count]
    assert met == [("files", "pools"), ("files", "relays"), ("pools", "relays")]


def test_an_exempt_message_must_still_not_reach_anyone_else():
    world = World(0)
    message = deliver(world, 1, FIRST, 0.0, 1.0)
    world.history.record_injection(message.body.decode(), SECOND, 1)
    world.history.exempt[message.key] = "revoked host"
    # Its outcome is checked too, and its sender has recorded none.
    assert [violation.split()[0] for violation in find_violations(world.history)] == ["P4", "P1"]


def test_each_day_has_its_own_seeds():
    assert first_seed(dt.date(2027, 1, 1)) == 270_101_000_000
    assert first_seed(dt.date(2027, 1, 2)) == 270_102_000_000


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # the pool forks, and inherits patches
def test_a_failure_is_printed_with_arguments_that_repeat_it(monkeypatch, capsys):
    monkeypatch.setattr(PeerRecords, "flush", lambda *_: [])
    assert main(["6", "--only", "peer-records", "--seed", "0", "--processes", "1"]) == 1
    arguments = capsys.readouterr().out.partition(" -m tests.sim ")[2].splitlines()[0].split()
    assert main(arguments) == 1
    monkeypatch.undo()
    assert main(arguments) == 0
