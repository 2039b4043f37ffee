"""The promises of a plan hold for random graphs, outcomes, commands and kills.

The checker knows the plan, the operator's commands, what agents found and did, and the trees of the run's refs. To
search other seeds, set `PLAN_SEEDS=FIRST-LAST`. A failure prints the story of its night.
"""

import os
import subprocess
from collections import defaultdict
from dataclasses import dataclass, field

import pytest

from fleettrio.runs.host import views
from tests.support.careless_nights import CarelessNight, contents
from tests.support.random_nights import RandomNight, Turn, passes
from tests.support.repositories import Repo
from tests.support.verified_nights import VerifiedNight, VerifiedWork

CI_SEEDS = (1, 3, 10, 11, 21, 170)
CARELESS_SEEDS = (2, 11, 15, 79)
"""Together, they need each kind of decision, and the search for lost work."""
VERIFIED_SEEDS = (1, 2)
GOOD = ("passed", "unchecked", "no-change")
BAD = ("failed", "check-failed", "cancelled")
ACTIVE = ("working", "checking")
DONE = ("yes", "dropped")


def seeds(in_ci):
    first, _, last = os.environ.get("PLAN_SEEDS", "").partition("-")
    return range(int(first), int(last or first) + 1) if first else in_ci


def authors(names):
    """Return the tasks that have written any of these files or lines."""
    return {int(name.split(".")[1]) for name in names if name.startswith(("work.", "settle.", "load."))}


@dataclass
class Facts:
    """What the checker knows of one task."""

    after: set[int] = field(default_factory=set)
    """The predecessors whose work it must get."""
    builds_on: set[int] = field(default_factory=set)
    """All that it has ever had, with their own predecessors."""
    given: set[int] = field(default_factory=set)
    """The other tasks whose work a follow-up has given it."""
    needs: set[str] = field(default_factory=set)
    """The files with which its current attempt must start."""
    has_passed: bool = False
    """Since its last follow-up."""
    has_follow_up: bool = False
    extra_turns: int = 0
    """Its settlements, and the repeats of its follow-ups."""
    work: Turn | None = None
    settlement: Turn | None = None
    """The last of each."""
    has_failed_join: bool = False
    """Whether its agent has failed to settle its predecessors."""


class Checker:
    """Is told by a `RandomNight` what happens in it."""

    def __init__(self, night):
        self.night = night
        self.store = night.store
        self.repo = Repo(night.store.folder / "repo.git")
        self.trees = {None: set()}
        self.tasks = {}
        """Each task as `review` last showed it."""
        self.facts = defaultdict(Facts)
        self.planned_tasks = set()
        """All but the follow-ups that became tasks."""
        self.dropped_in_review = set()
        self.removed = set()
        self.ever = defaultdict(set)
        """The tasks that have ever been `dropped` in a review, `cancelled` by a command, `ticked` or `lost`."""
        self.commands = 0
        self.was_stopped = False
        self.answers = set()

    def tree(self, commit):
        """Return the names of a commit's files, and the lines of its changelog."""
        if commit not in self.trees:
            self.trees[commit] = set(self.repo.git("grep", "-h", "", commit).split())  # a file holds its own name
        return self.trees[commit]

    def work_of(self, n):
        return {name for name in self.tree(self.tasks[n].commit) if name.startswith(f"work.{n}.")}

    def behind(self, n):
        """Return a task, and all on which it has ever built."""
        found = [n]
        for each in found:
            found += self.facts[each].builds_on.difference(found)
        return set(found)

    def passes(self, names):
        return passes(names) or not self.night.has_check

    # --- what the operator has done

    def planned(self, plan):
        numbers = {task.key: task.n for task in self.store.tasks()}
        listed = {numbers[item.key] for item in plan if item.key in numbers}
        opened = {numbers[item.key] for item in plan if not item.is_ticked}
        done_by_hand = {n for n in listed - opened if self.tasks[n].state not in GOOD}
        self.planned_tasks |= listed
        returned = self.removed & opened
        self.removed = (self.removed - opened) | (self.planned_tasks - listed)
        failed = (n for n in done_by_hand if self.tasks[n].state in (*BAD, "blocked"))
        self.removed.update(n for n in failed if self.store.task(n).dropped_by)  # an update may drop those too
        for n in (n for n in returned if self.behind(n) & self.removed):  # its work rests on a step that is gone
            self.facts[n].has_passed = False
        self.ever["cancelled"] |= self.removed
        self.ever["ticked"] |= listed - opened
        self.commands += 1
        passed_on = {}
        for item in plan:
            after = {each for key in item.after for each in passed_on[key]}
            if not (n := numbers.get(item.key)):  # it was ticked before the run saw it
                passed_on[item.key] = after
                continue
            passed_on[item.key] = {n, *after} if item.is_ticked else {n}
            facts = self.facts[n]
            facts.builds_on |= after
            has_begun = n in self.tasks and (self.tasks[n].commit or self.tasks[n].state in (*ACTIVE, "no-change"))
            facts.after = (facts.after & after if has_begun or item.is_ticked else after) - done_by_hand

    def dropped(self, n):
        self.dropped_in_review.add(n)
        self.ever["dropped"].add(n)
        self.commands += 1

    def followed_up(self, n):
        self.commands += 1
        for new in set(self.night.listed()) - self.tasks.keys():
            successors = {other for other in self.tasks if n in self.behind(other)}
            self.facts[new] = Facts(after={n}, builds_on=successors, has_follow_up=True)
            for blocked in (task for task in self.tasks.values() if n in task.blocked_by):
                self.facts[blocked.n].builds_on.add(new)
            return
        self.dropped_in_review.discard(n)
        self.removed.discard(n)
        self.facts[n].has_passed = False
        self.facts[n].has_follow_up = True

    def stopped(self):
        self.was_stopped = True

    # --- what the agents have done

    def worked(self, n, turn):
        facts = self.facts[n]
        assert facts.needs <= turn.found, f"task {n} has started without its predecessors' work"
        facts.extra_turns += facts.has_passed
        assert facts.extra_turns <= 2 * self.commands, f"task {n} is settled or repeated again and again"
        if turn.is_settlement:
            facts.settlement = turn
            self.facts[self.night.worker].has_failed_join |= turn.outcome != "pass"
            return
        if turn.outcome != "fail":
            self.answers |= turn.written
        # A follow-up starts again if it was given work that is no longer wanted.
        assert not facts.has_passed or facts.given & self.ever["lost"], f"task {n} is repeated after it has passed"
        facts.work = turn
        if facts.has_follow_up:
            # One that became a task belongs to its step, and was given the work of that step's successors.
            own = self.behind(n) if n in self.planned_tasks else {n}.union(*map(self.behind, facts.after))
            facts.given |= authors(turn.found) - own

    # --- what must hold after each transaction

    def observe(self):
        self.view = views.page(self.store, "box", 1, 2**20)
        earlier = self.tasks
        self.tasks = {task.n: task for task in self.view.tasks}
        for n, task in self.tasks.items():
            old = earlier.get(n)
            if not old or (old.state, old.combined, old.after) != (task.state, task.combined, task.after):
                self.night.note(f"    {n} after {task.after}: {task.state} {task.reason} {task.combined or ''}")
            if task.state in ACTIVE and old.state not in ACTIVE:
                self.check_start(n)
            if task.state == "blocked":
                self.check_causes(task)
            if task.combined == "dropped" or task.state in (*BAD, "blocked"):
                self.ever["lost"].add(n)
            self.facts[n].has_passed |= task.state in GOOD
        combined = self.tree(self.view.summary.combined.commit)
        dropped = {n for n, task in self.tasks.items() if task.combined == "dropped"}
        assert authors(combined).isdisjoint(dropped | self.dropped_in_review | self.removed), "`all` has a dropped task"
        assert self.passes(combined), "`all` fails the check"

    def check_start(self, n):
        facts = self.facts[n]
        facts.needs = set()
        for before in map(self.tasks.get, facts.after):
            is_ready = before.state in GOOD or "left-failing" in before.notes or before.reason == "settling"
            assert is_ready, f"task {n} has started although task {before.n} is {before.state}"
            assert before.combined != "dropped", f"task {n} has started although task {before.n} is dropped"
            facts.needs |= self.work_of(before.n) | self.facts[before.n].needs

    def check_causes(self, task):
        assert task.blocked_by, f"task {task.n} is blocked without a cause"
        for cause in map(self.tasks.get, task.blocked_by):
            assert cause.n in self.behind(task.n), f"task {task.n} does not build on task {cause.n}"
            has_failed = cause.state in BAD or cause.combined == "dropped"
            assert has_failed or self.has_lost_work(cause.n), (
                f"task {task.n} is blocked by a task that is {cause.state}"
            )

    def has_lost_work(self, n):
        """Return whether a follow-up has given a task, or a predecessor, work that has since failed or been dropped."""
        return any(self.facts[each].given & self.ever["lost"] for each in self.behind(n))

    # --- what must hold whenever the run is over

    def ended(self):
        self.observe()
        summary = self.view.summary
        assert summary.state == "finished"
        for task in self.tasks.values():
            self.check_state(task)
            self.check_combined(task, self.tree(summary.combined.commit))
        span = f"{self.night.base}..{summary.combined.commit or self.night.base}"
        assert not self.repo.git("rev-list", "--merges", span)
        logged = self.repo.git("log", "--format=%(trailers:key=Fleettrio-Task,valueonly)", span)
        passed = [n for n, task in self.tasks.items() if task.combined == "yes"]
        assert sorted(logged.split()) == sorted(f"{summary.name}/{n}" for n in passed), "not one commit for each task"
        rest = [n for n, task in self.tasks.items() if task.state != "no-change" and task.combined not in DONE]
        rest += [
            n for n, task in self.tasks.items() if task.to_decide == ["unfinished"] and self.facts[n].has_follow_up
        ]
        assert (summary.exit_code == 0) == (not rest), f"the exit code is {summary.exit_code}, and the rest is {rest}"
        objects = self.repo.git("rev-list", "--objects", self.night.base, *views.refs(self.store).values())
        assert self.answers <= set(objects.split()), "no ref leads to the work of an answer"

    def check_state(self, task):
        """A task's final state is what its agent has earned, or what the operator has asked for."""
        n = task.n
        facts = self.facts[n]
        tree = self.tree(task.commit)
        assert task.state in GOOD or not facts.has_passed or self.has_lost_work(n), f"task {n} has lost its success"
        match task.state:
            case "passed" | "unchecked":
                has_failed_follow_up = facts.has_follow_up and task.decision == "unfinished"
                is_earned = self.passes(tree) and (facts.work.written <= tree or has_failed_follow_up)
            case "no-change":
                is_earned = self.passes(facts.work.found) and not facts.work.written
            case "check-failed":
                is_earned = not self.passes(tree)
            case "failed":
                is_earned = facts.has_failed_join or facts.work.outcome in ("fail", "no-change")
            case "cancelled":
                is_earned = self.was_stopped or self.behind(n) & (self.ever["dropped"] | self.ever["cancelled"])
            case _:
                is_earned = task.state == "blocked"
        assert is_earned, f"task {n} has no reason to be {task.state}"

    def check_combined(self, task, combined):
        n = task.n
        facts = self.facts[n]
        if task.combined == "yes":
            assert self.work_of(n) | facts.needs <= combined, f"`all` lacks the work of task {n}"
        elif task.combined == "dropped":
            in_file = {n} if n in self.planned_tasks else self.behind(n)
            has_cause = in_file & self.removed or self.behind(n) & self.ever["dropped"] or self.has_lost_work(n)
            assert has_cause, f"task {n} is dropped, although it builds on no dropped task"
        elif task.state in ("passed", "unchecked") and not self.was_stopped:
            has_had_chance = facts.settlement and facts.settlement.outcome != "pass"
            assert has_had_chance, f"task {n} is left out, although no settlement has failed"

    def recovered(self):
        """Once no agent fails any more, all that the operator still wants has been done."""
        reached = {each for n, task in self.tasks.items() if task.state in GOOD for each in self.behind(n)}
        unwanted = self.ever["dropped"] | self.ever["ticked"] | self.removed
        for n, task in self.tasks.items():
            is_red = "left-failing" in task.notes and n in reached
            assert task.state in GOOD or is_red or self.behind(n) & unwanted, f"task {n} is still {task.state}"


class WholeChecker:
    """Knows only what careless agents have done and what the operator has accepted, and judges exit code 0."""

    def __init__(self, night):
        self.night = night
        self.repo = Repo(night.store.folder / "repo.git")
        self.successes = 0

    def ignore(self, *_):
        pass

    planned = dropped = followed_up = stopped = worked = recovered = ignore

    def observe(self):
        combined = views.page(self.night.store, "box", 1, 2**20).summary.combined
        if combined.branch:
            names = set(self.repo.git("grep", "-h", "", combined.commit).split())
            assert passes(names) or names & self.night.accepted_lines, (
                "`all` needs a weakening that nobody has accepted"
            )

    def ended(self):
        night = self.night
        view = views.page(night.store, "box", 1, 2**20)
        night.note(f"    {[(task.n, task.state, task.combined, task.decision) for task in view.tasks]}")
        self.observe()
        self.successes += not view.summary.exit_code
        if view.summary.exit_code or not view.summary.combined.commit:
            return
        clone = night.repo.folder.with_name(f"clone-{self.successes}")
        night.repo.git("clone", "-q", str(self.repo.folder), str(clone))
        Repo(clone).git("checkout", "-q", views.refs(night.store)["refs/heads/run/plan/all"])
        assert subprocess.run(["sh", "-c", night.options.check], cwd=clone).returncode == 0
        names = contents(clone)
        assert names & night.logged <= night.removed.union((clone / "CHANGES").read_text().split()), "a line is lost"
        for task in view.tasks:
            if task.combined == "yes" and night.written[task.n]:
                self.check_work(task.n, names)

    def check_work(self, n, names):
        night = self.night
        is_excused = n in night.accepted["undone"] | night.removers or night.family(n) & night.removers
        assert night.written[n] & names or is_excused, f"`all` has nothing of task {n}"
        if any(name.startswith(f"part.{n}.") for name in names):
            assert night.family(n) & night.accepted["unfinished"], f"nobody has accepted that task {n} is unfinished"


def play(night, checker):
    try:
        night.play(checker)
    finally:
        print(*night.log, sep="\n")


@pytest.mark.parametrize("seed", seeds(CI_SEEDS))
def test_a_random_plan_keeps_its_promises(tmp_path, monkeypatch, seed):
    night = RandomNight(tmp_path, monkeypatch, seed)
    play(night, Checker(night))


@pytest.mark.parametrize("seed", seeds(CARELESS_SEEDS))
def test_exit_code_0_means_whole_work_despite_careless_agents(tmp_path, monkeypatch, seed):
    night = CarelessNight(tmp_path, monkeypatch, seed)
    play(night, checker := WholeChecker(night))
    assert checker.successes


@pytest.mark.parametrize("seed", seeds(VERIFIED_SEEDS))
def test_verdicts_match_the_combined_work_despite_commands_and_kills(tmp_path, monkeypatch, seed):
    night = VerifiedNight(tmp_path, monkeypatch, seed)
    play(night, checker := VerifiedWork(night))
    assert checker.verdicts
