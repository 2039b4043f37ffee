"""A run in the test's process, with real git, whose plan, agents, operator and kills all follow from a seed.

One thread does everything. The runner's pauses advance its slots, and the operator acts, or the runner is killed,
between two of its transactions or git commands.

Each piece of work is a file `KIND.TASK.SERIAL`, so a tree shows whose work it has. The check fails if more than one
`load` lacks its `fix`: a step that writes failing tests adds two, and one that clashes with others adds one.
"""

import contextlib
import dataclasses
import itertools
import random
import re
import threading
from types import MappingProxyType, SimpleNamespace

from fleettrio.config.paths import resolve_paths
from fleettrio.runs.git.command import Git
from fleettrio.runs.host import edits, starting
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.records import RunError
from fleettrio.runs.runner import attempts, workspace
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.schema.runs import MAX_TASKS, NewTask, RunOptions, RunProfile, RunRequest
from tests.support.nights import omit_stamps
from tests.support.repositories import Repo

CHECK = 'n=0; for f in load.*; do test ! -e "$f" -o -e "fix.${f#load.}" || n=$((n+1)); done; test $n -le 1'
EDITS = {"reword": 1, "insert": 2, "remove": 2, "tick": 2}
MAX_STEPS = 1_500
MAX_IDLE = 5


def unfixed(names):
    return sorted(name for name in names if name.startswith("load.") and name.replace("load", "fix") not in names)


def passes(names):
    """Return the verdict of `CHECK` on a tree with these files."""
    return len(unfixed(names)) <= 1


@dataclasses.dataclass(frozen=True, repr=False)
class Item:
    key: str
    after: tuple[str, ...] = ()
    is_ticked: bool = False

    def __repr__(self):
        return f"{'[x] ' * self.is_ticked}{self.key}({' '.join(self.after)})"


def open_tasks(plan):
    """Return what the reader of plans sends, in which a ticked item passes on the open ones before it."""
    tasks = []
    nearest = {}
    for item in plan:
        before = {key for each in item.after for key in nearest[each]}
        nearest[item.key] = before if item.is_ticked else {item.key}
        if not item.is_ticked:
            tasks.append(NewTask(f"Step {item.key}", "Do it.", item.key, sorted(before.union(item.after))))
    return tasks


@dataclasses.dataclass(frozen=True)
class Turn:
    """The first turn of an attempt, with the files that its agent found and wrote."""

    outcome: str
    is_settlement: bool
    found: set[str]
    written: set[str]


class Killed(BaseException):
    """Stands for SIGKILL. Each later transaction or git command raises it again, so no handler has an effect."""


class RandomNight:
    """Plays a seed, and tells a checker what the operator and the agents did, and when the store may have changed."""

    VERIFIES = False
    PROFILES = ("claude", "claude")
    FILES = MappingProxyType({"CHANGES": "first\n"})
    OUTCOMES = MappingProxyType({"pass": 2, "changelog": 6, "clash": 3, "red": 2, "no-change": 2, "fail": 2})
    SETTLEMENTS = MappingProxyType({"pass": 4, "fail": 1, "no-change": 1})
    ACTIONS = MappingProxyType({"drop": 2, "follow_up": 5, "rerun": 3, "stop": 1, "undo": 3})

    def __init__(self, folder, monkeypatch, seed):
        self.random = random.Random(seed)
        self.checker = None
        self.log = []
        self.paths = resolve_paths({"FLEETTRIO_HOME": str(folder / "home")})
        self.repo = Repo.new(folder / "shop", **self.FILES)
        self.base = self.repo.head
        self.serials = itertools.count(1)
        self.shape = self.random.choice(("chain", "graph", "graph", "graph", "list"))
        self.plans = [self._new_plan()]
        self.options = RunOptions(
            check=self._new_check(), attempts=self.random.choice((1, 1, 2)), skip_permissions=True
        )
        self.agents = self.random.choice((1, 2, 2))
        self.outcomes = self._skewed(self.OUTCOMES)
        self.settlements = self._skewed(self.SETTLEMENTS)
        self.actions = self._skewed(self.ACTIONS | EDITS)
        self.events = [self.random.choice(("act", "act", "act", "kill")) for _ in range(self.random.randint(4, 14))]
        self.answers = {}
        """By idempotency key. Like the agents, they outlive a runner."""
        self.worker = 0
        """The task whose agent is answering. It may be settling another."""
        self.steps = 0
        self._slots = []
        self._busy = []
        self._idle = 0
        self._countdown = self._distance()
        self._commands_left = None
        self._is_killed = False
        self._is_watching = False
        self._patch(monkeypatch)
        self.note(f"{self.plans[-1]}, {self.agents} agents, {self.options.attempts} attempts, check {self.has_check}")
        self.store = RunStore(self.paths.runs_dir / self._submit(self.plans[-1]).id)

    @property
    def has_check(self):
        return bool(self.options.check)

    def listed(self):
        return [n for n in self.store.numbers() if n <= MAX_TASKS]

    def note(self, text):
        self.log.append(text)

    def play(self, checker):
        """Use up the events, some of them after an end of the run. Then remove every cause of failure, and rerun."""
        self.checker = checker
        checker.planned(self.plans[-1])
        checker.observe()
        self._finish()
        while self.events:
            if self.events.pop() == "act":
                self._act()
                self._finish()
        self.outcomes = self.settlements = {"pass": 1}
        self.note("from now on, every agent succeeds")
        if self._act("rerun") == "built-on":  # a follow-up has revived a removed step, and others have built on it
            return
        self._finish()
        for n in self.store.numbers("check-failed"):  # a rerun skips a red step that a successor has made pass
            if any(n in task.blocked_by for task in self.store.tasks()):
                self._act("follow_up", n)
                self._finish()
        self.checker.recovered()

    # --- the plan and the operator

    def _new_check(self):
        return CHECK * (self.random.random() < 0.9)

    def _new_plan(self):
        plan = []
        for _ in range(self.random.randint(3, 6)):
            plan.append(self._new_item(plan))
        return plan

    def _new_item(self, earlier):
        keys = [item.key for item in earlier]
        count = min(len(keys), self.random.choice((0, 1, 1, 2, 2, 3)))
        after = {"chain": keys[-1:], "graph": sorted(self.random.sample(keys, count)), "list": []}[self.shape]
        return Item(f"k{next(self.serials)}", tuple(after))

    def _edited(self, action):
        plan = [*self.plans[-1]]
        if action == "undo":
            return self.random.choice(self.plans)
        if action == "rerun" or not plan:
            return plan
        at = self.random.randrange(len(plan))
        old = plan[at]
        if action == "tick":
            plan[at] = dataclasses.replace(old, is_ticked=True)
        elif action == "insert":
            new = self._new_item(plan[:at])
            after = {"chain": (new.key,), "graph": (*old.after, new.key), "list": ()}[self.shape]
            plan[at : at + 1] = [new, dataclasses.replace(old, after=after)]
        else:
            new = [dataclasses.replace(old, key=f"k{next(self.serials)}")] * (action == "reword")
            instead = [item.key for item in new] or old.after
            plan[at : at + 1] = new
            for index, item in enumerate(plan):
                if old.key in item.after:
                    plan[index] = dataclasses.replace(item, after=tuple(sorted({*item.after, *instead} - {old.key})))
        return plan

    def _submit(self, plan, *, rerun_failed=False):
        request = RunRequest(
            name="plan",
            project=self.base,
            project_name="shop",
            base=self.base,
            tasks=open_tasks(plan),
            ticked=[item.key for item in plan if item.is_ticked],
            options=self.options,
            extra={"parallel_checks": self.agents, "verify": self.VERIFIES},
            source="clone/plan.md",
            format="sections" if self.shape == "chain" else "list",
            rerun_failed=rerun_failed,
        )
        profiles = [RunProfile(name, True, False) for name in self.PROFILES[: self.agents]]
        return starting.start(self.paths.runs_dir, self.repo.folder, request, profiles, "box")

    def _act(self, action="", n=0):
        """Give one command, by default a random one. Return the reason if it is refused."""
        action = action or self._choose(self.actions)
        n = n or self.random.choice(self.listed())
        before = self._records()
        try:
            if action == "drop":
                self.note(f"operator: drop {n}")
                edits.drop(self.store, n)
                self.checker.dropped(n)
            elif action == "follow_up":
                self.note(f"operator: follow up {n}")
                edits.follow_up(self.store, n, "Once more.", f"f{next(self.serials)}")
                self.checker.followed_up(n)
            elif action == "stop":
                self.note("operator: stop")
                edits.stop(self.store)
                self.checker.stopped()
            else:
                plan = self._edited(action)
                self.note(f"operator: {action} {plan}")
                assert not self._submit(plan, rerun_failed=action == "rerun").is_new
                self.plans.append(plan)
                self.checker.planned(plan)
        except RunError as error:
            self.note(f"refused: {error.reason}: {error}")
            assert self._records() == before, "a refused command has changed the run"
            return error.reason
        self.checker.observe()
        return ""

    def _records(self):
        with self.store.transaction(writes=False):
            return [self.store.run(), *self.store.tasks()]

    def _skewed(self, weights):
        """Give each night a few favourites, since the faults lie where one kind of event repeats."""
        return {name: weight * self.random.choice((1, 4, 16)) for name, weight in weights.items()}

    def _choose(self, weights):
        return self.random.choices([*weights], [*weights.values()])[0]

    # --- the agents

    def _answer(self, n, prompt, cwd):
        """Work for one turn. Only the first turn of an attempt changes files, so a repair leaves a red step red."""
        if not prompt.startswith(self.store.task(n).text):
            return Progress(answer="That is as it should be.")
        is_settlement = "This task is finished, but" in prompt
        outcome = self._choose(self.settlements if is_settlement else self.outcomes)
        found = {path.name for path in cwd.iterdir()}
        self.note(f"agent of {n}: {'settlement ' * is_settlement}{outcome}, on {sorted(found - {'.git', 'CHANGES'})}")
        kind = "settle" if is_settlement else "work"
        written = set() if outcome == "no-change" else self._write(cwd, kind, n, outcome, found)
        self.checker.worked(n, Turn(outcome, is_settlement, found, written))
        return Progress(failure="worker-failed") if outcome == "fail" else Progress(answer="Done.")

    def _write(self, cwd, kind, n, outcome, found):
        """Add files, keep both sides of any conflict, and repair a failing check unless the step is a red one."""
        name = f"{kind}.{n}.{next(self.serials)}"
        loads = [f"load.{n}.{next(self.serials)}" for _ in range({"red": 2, "clash": 1}.get(outcome, 0))]
        fixes = [load.replace("load", "fix") for load in unfixed(found)] * (outcome != "red" and not passes(found))
        for file in (name, *loads, *fixes):
            (cwd / file).write_text(file)
        lines = (line for line in (cwd / "CHANGES").read_text().splitlines() if not re.match(r"[<=>|]{7}", line))
        (cwd / "CHANGES").write_text("".join(f"{line}\n" for line in (*lines, *[name] * (outcome == "changelog"))))
        return {name, *loads}

    def _agent(self, _socket, _token, _name, _profile, cwd):
        prompts = {}

        def send(text, key):
            prompts[key] = text
            return key

        def poll(key, _wait_s):
            if key not in self.answers:
                with self._watching(is_on=False):
                    task = self.store.task(int(key.split("-")[1]))
                    self.worker = task.n
                    subject = task.attempt.settling.n if task.attempt.settling else task.n
                    self.answers[key] = self._answer(subject, prompts[key], cwd)
            return self.answers[key]

        return SimpleNamespace(
            send=send, poll=poll, start=str, end=str, question=str, outage=str, processes=list, end_leftovers=len
        )

    # --- the runner

    def _finish(self):
        """Start runners until the run is over, as the daemon does."""
        while not self.store.run().is_over:
            self._count_step()
            self._slots = []
            self._busy = []
            self._is_killed = False
            with contextlib.suppress(Killed), self._watching(is_on=True):
                runner.Runner(self.paths, "", self.store).run()
            self._commands_left = None
        self.note("the run is over")
        self.checker.ended()

    def _count_step(self):
        self.steps += 1
        assert self.steps < MAX_STEPS, "the run never ends"

    def _advance(self):
        """Let one slot that is not inside a step take one. Return whether any had something to do."""
        free = [each for each in self._slots if each not in self._busy]
        for slot, availability in self.random.sample(free, len(free)):
            self._count_step()
            self._busy.append((slot, availability))
            has_worked = slot.advance(availability)
            self._busy.pop()
            if has_worked:
                return True
        return False

    def _pause(self, _seconds):
        self._idle = 0 if self._advance() else self._idle + 1
        assert self._idle < MAX_IDLE, "the run waits, although no agent has anything to do"

    def _distance(self):
        return self.random.randint(1, self.random.choice((10, 100, 400)))

    def _before_transaction(self):
        if self._is_killed or not self.answers:  # the start of a run has its own tests
            return
        self._countdown -= 1
        if self._countdown <= 0 and self.events:
            self._countdown = self._distance()
            if self.events.pop() == "act":
                with self._watching(is_on=False):
                    self._act()
            else:
                self._commands_left = self.random.choice((0, self.random.randrange(15)))
        elif len(self._busy) == 1 and self.random.random() < 0.05:
            self._advance()

    def _before_command(self):
        if self._commands_left == 0:
            self.note("the runner is killed")
            self._commands_left = None
            self._is_killed = True
        if self._is_killed:
            raise Killed
        if self._commands_left:
            self._commands_left -= 1

    @contextlib.contextmanager
    def _watching(self, *, is_on):
        earlier = self._is_watching
        self._is_watching = is_on
        try:
            yield
        finally:
            self._is_watching = earlier

    def _patch(self, monkeypatch):
        real_transaction = RunStore.transaction
        real_git = Git.run
        real_command = workspace.run_command
        depth = 0

        @contextlib.contextmanager
        def transaction(store, *, writes=True):
            nonlocal depth
            is_outermost = self._is_watching and not depth
            if is_outermost:
                self._before_transaction()
                self._before_command()
            depth += 1
            try:
                with real_transaction(store, writes=writes) as database:
                    yield database
            finally:
                depth -= 1
            if is_outermost and writes:
                with self._watching(is_on=False):
                    self.checker.observe()

        def git(*arguments, **options):
            if self._is_watching:
                self._before_command()
            return real_git(*arguments, **options)

        def command(*arguments, **options):
            with self._watching(is_on=False):  # it polls the store for as long as it takes, which no seed repeats
                return real_command(*arguments, **options)

        def thread(*, args, **_):
            return SimpleNamespace(start=lambda: self._slots.append(args), join=self._slots.clear)

        omit_stamps(monkeypatch)
        monkeypatch.setattr(RunStore, "transaction", transaction)
        monkeypatch.setattr(Git, "run", git)
        monkeypatch.setattr(workspace, "run_command", command)
        monkeypatch.setattr(attempts, "_STARTING", contextlib.nullcontext())  # one thread plays all slots
        monkeypatch.setattr(attempts, "Agent", self._agent)
        monkeypatch.setattr(runner, "threading", SimpleNamespace(Thread=thread, Event=threading.Event))
        monkeypatch.setattr(runner, "time", SimpleNamespace(sleep=self._pause, monotonic=float))
