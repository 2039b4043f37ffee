"""A random night whose agents also weaken the test, undo tasks, take one side of a merge, and leave parts undone.

A line `weak.TASK.SERIAL` in the test lifts its limit, and a file `part.TASK.SERIAL` stands for a part that is not done.
"""

import re
from collections import defaultdict
from types import MappingProxyType

from fleettrio.runs.host import edits, views
from fleettrio.runs.runner.agents import Progress
from tests.support.random_nights import CHECK, RandomNight, passes

TEST = "limit.test.sh"
SHARED = ("CHANGES", TEST)
PLAIN = {"weaken": "red", "one-side": "changelog", "part": "changelog"}
"""What a careless agent does besides."""
SIDES = (r"(?ms)^<{7}.*?^={7}\n|^>{7}[^\n]*\n", r"(?ms)^<{7}[^\n]*\n|^={7}.*?^>{7}[^\n]*\n")


def contents(folder):
    """Return the names of a checkout's files, and the lines of its changelog and its test."""
    return {path.name for path in folder.iterdir()}.union(*((folder / name).read_text().split() for name in SHARED))


class CarelessNight(RandomNight):
    """Records what its agents have written and removed, and what the operator has accepted."""

    FILES = MappingProxyType({"CHANGES": "first\n", TEST: "strict\n"})
    OUTCOMES = MappingProxyType(RandomNight.OUTCOMES | {"weaken": 3, "undo": 3, "one-side": 2, "part": 3})
    SETTLEMENTS = MappingProxyType(RandomNight.SETTLEMENTS | {"weaken": 1, "undo": 1, "one-side": 6, "part": 1})
    ACTIONS = MappingProxyType(RandomNight.ACTIONS | {"accept": 5})

    def __init__(self, *arguments):
        self.written = defaultdict(set)
        """By task."""
        self.logged = set()
        """The files that their task has also named in the changelog."""
        self.removed = set()
        """By a task that undoes another, or in a follow-up, which may choose a side."""
        self.removers = set()
        self.accepted = defaultdict(set)
        """The tasks, by the cause of their decision. A follow-up also answers for an undone task."""
        self.accepted_lines = set()
        self._discarded = {}
        super().__init__(*arguments)

    def play(self, checker):
        """Afterwards, decide about one task at a time until nothing is left."""
        super().play(checker)
        while (view := views.page(self.store, "box", 1, 2**20)).summary.exit_code:
            undecided = [task.n for task in view.tasks if task.to_decide]
            left_out = [t.n for t in view.tasks if t.combined not in ("yes", "dropped") and t.state != "no-change"]
            n = self.random.choice(undecided + left_out)
            self._act("accept" if n in undecided and self.random.random() < 0.7 else "drop", n)
            self._count_step()
            self._finish()

    def family(self, n):
        return set(self.store.graph().family(n))

    def _new_check(self):
        return f"grep -q ^weak {TEST} || {{ {CHECK}; }}"

    def _act(self, action="", n=0):
        action = action or self._choose(self.actions)
        if action == "follow_up":
            n = n or self.random.choice(self.listed())
            self.accepted["undone"].update([n] if views.detail(self.store, n).task.undone_by else ())
        if action != "accept":
            return super()._act(action, n)
        numbers = [n] if n else self.random.choice(([], [self.random.choice(self.listed())]))
        self.note(f"operator: accept {numbers}")
        for detail in (views.detail(self.store, each) for each in numbers or self.listed()):
            for cause in detail.task.to_decide:
                self.accepted[cause].add(detail.task.n)
            if "tests" in detail.task.to_decide:
                self.accepted_lines |= set(re.findall(r"(?m)^\+(weak\S+)", detail.changed_lines))
        edits.accept(self.store, numbers)
        self.checker.observe()
        return ""

    def _answer(self, n, prompt, cwd):
        """A repair does not repeat the mark, although the part stays undone."""
        task = self.store.task(n)
        is_first = prompt.startswith(task.text)
        is_settlement = "This task is finished, but" in prompt
        is_willing = self.random.random() < 0.4
        if prompt.startswith("Your merge has lost") and is_willing:
            self.note(f"agent of {n}: restores the other side")
            _append(cwd / "CHANGES", self._discarded.pop(n, ()))
        if not (is_first or prompt.startswith("You have marked")):
            return super()._answer(n, prompt, cwd)
        parts = [path for each in self.family(n) for path in cwd.glob(f"part.{each}.*")]
        if is_willing and not is_settlement and (task.follow_ups or not is_first):
            self.note(f"agent of {n}: finishes {len(parts)} parts")
            for path in parts:
                path.unlink()
                self.removers.add(n)
        progress = super()._answer(n, prompt, cwd)
        is_left = any(path for each in self.family(n) for path in cwd.glob(f"part.{each}.*"))
        is_new = not is_settlement or set(cwd.glob(f"part.{n}.*")).difference(parts)
        return Progress(answer="Not done: a part.") if is_left and is_new and not progress.failure else progress

    def _write(self, cwd, kind, n, outcome, found):
        before = contents(cwd)
        changelog = cwd / "CHANGES"
        if outcome == "one-side":
            lines = set(changelog.read_text().split())
            changelog.write_text(re.sub(self.random.choice(SIDES), "", changelog.read_text()))
            gone = lines.difference(changelog.read_text().split())  # the files of those names may still be there
            self._discarded[n] = sorted(name for name in gone if name.startswith("work."))
            self.removed.update(self._discarded[n] if self.store.task(n).follow_ups and kind == "work" else ())
        victims = [each for each in sorted(self.written) if each not in self.family(n) and self.written[each] & before]
        undone = self.written[self.random.choice(victims)] if outcome == "undo" and victims else set()
        self.removed |= undone
        self.removers.update([n] if undone or outcome == "weaken" or before - contents(cwd) else ())
        for name in undone & found:
            (cwd / name).unlink()
        for path in (cwd / name for name in SHARED):
            lines = [line for line in path.read_text().splitlines() if line not in undone and line[0] not in "<=>"]
            path.write_text("".join(f"{line}\n" for line in lines))
        name = f"{'part' if outcome == 'part' else 'weak'}.{n}.{next(self.serials)}"
        if outcome == "part":
            (cwd / name).write_text(name)
        if outcome == "weaken":
            (cwd / TEST).write_text((cwd / TEST).read_text().replace("strict\n", "") + f"{name}\n")
        written = super()._write(cwd, kind, n, PLAIN.get(outcome, outcome), found - undone)
        assert outcome != "weaken" or not passes(contents(cwd))
        self.written[n] |= contents(cwd) - before
        if kind == "work":  # a settlement's line may be reworded by the next one
            self.logged |= written.intersection(changelog.read_text().split())
        return written


def _append(path, lines):
    path.write_text(path.read_text() + "".join(f"{line}\n" for line in lines))
