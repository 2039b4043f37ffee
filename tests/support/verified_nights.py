"""A random night with two clients, whose verifiers and repairs are as unreliable as its authors.

A verifier's test is `tests/gapN.SERIAL`, and fails until `fixed.N.SERIAL` exists.
"""

import re
from collections import Counter

from fleettrio.runs.host import results, views
from fleettrio.runs.runner.agents import Progress
from fleettrio.schema.runs import MAX_TASKS
from tests.support.random_nights import CHECK, RandomNight, passes
from tests.support.repositories import Repo

TESTS = 'bad=; for f in tests/gap*; do test ! -e "$f" -o -e "fixed.${f#tests/gap}" || { echo "FAIL $f"; bad=1; }; done'


def still_failing(names):
    return {name for name in names if name.startswith("tests/gap") and name.replace("tests/gap", "fixed.") not in names}


class VerifiedNight(RandomNight):
    VERIFIES = True
    PROFILES = ("claude", "codex")

    def _new_check(self):
        return f'{TESTS}; test -z "$bad" && {{ {CHECK}; }}'

    def _answer(self, n, prompt, cwd):
        task = self.store.task(n)
        if not (task.text and prompt.startswith(task.text)):
            return Progress(answer="That is as it should be.")
        if task.is_verifying:
            return self._verify([*map(int, re.findall(r"=== Task (\d+) ===", prompt))], cwd)
        failing = still_failing({str(path.relative_to(cwd)) for path in (*cwd.glob("tests/*"), *cwd.iterdir())})
        ways = {"fix": 6, "remove": 1, "leave": 2} if task.repairs and len(self.outcomes) > 1 else {"fix": 1}
        for name in sorted(failing):
            way = self._choose(ways)
            self.note(f"agent of {n}: {way} {name}")
            if way == "fix":
                (cwd / name.replace("tests/gap", "fixed.")).write_text("fixed")
            elif way == "remove":
                (cwd / name).unlink()
        if task.repairs and "This task is finished" not in prompt:
            with (cwd / "CHANGES").open("a") as changes:
                changes.write(f"repair.{n}\n")
            return Progress(answer="Done.")
        return super()._answer(n, prompt, cwd)

    def _verify(self, numbers, cwd):
        self.checker.verifying(numbers)
        if self.random.random() < 0.15:
            return Progress(failure="session-ended")
        lines = []
        for n in numbers:
            lines.append(f"Task {n}: done")
            if self.random.random() < 0.4:
                (cwd / "tests").mkdir(exist_ok=True)
                (cwd / "tests" / f"gap{n}.{next(self.serials)}").write_text("test")
                lines[-1] = f"Task {n}: gap: gap{n}: it is missing"
        self.note(f"verifier: {lines}")
        return Progress(answer="\n".join(lines))


class VerifiedWork:
    """Checks what `review` shows against the combined tree, whenever the run has ended."""

    def __init__(self, night):
        self.night = night
        self.repo = Repo(night.store.folder / "repo.git")
        self.verdicts = Counter()

    def __getattr__(self, _event):
        return lambda *_: None

    def files(self, commit):
        return set(self.repo.git("ls-tree", "-r", "--name-only", commit).split()) if commit else set()

    def verifying(self, numbers):
        assert 0 < len(numbers) <= 8
        verdicts = [views.detail(self.night.store, n).task.verified for n in numbers]
        assert not {"done", "repaired", "doubt"}.intersection(verdicts), "a task is verified twice in one form"

    def ended(self):
        store = self.night.store
        view = views.page(store, "box", 1, 2**24)
        files = self.files(view.summary.combined.commit)
        refs = views.refs(store)
        assert [task.n for task in view.tasks] == [n for n in store.numbers() if n <= MAX_TASKS]
        assert sum(view.summary.counts.values()) == len(view.tasks)
        assert {part.n for part in results.page(store, "box", 1, 2**24).parts} <= {task.n for task in view.tasks}
        assert passes(files)
        assert not still_failing(files)
        for task in view.tasks:
            self.verdicts[task.verified] += 1
            views.detail(store, task.n)
            own = {name for name in self.files(task.commit) if name.startswith(f"work.{task.n}.")}
            if task.combined == "yes":
                assert own <= files, f"task {task.n} is lost"
            if store.task(task.n).dropped_by:
                assert not own & files, f"task {task.n} was dropped"
            elif task.verified == "repaired":
                assert any(name.startswith(f"fixed.{task.n}.") for name in files), f"task {task.n} is not repaired"
            elif task.verified == "gap" and (task.combined == "yes" or task.state == "no-change"):
                assert view.summary.exit_code == 3
                tests = still_failing(self.files(refs[f"refs/heads/{task.verification.tests.branch}"]))
                assert any(name.startswith(f"tests/gap{task.n}.") for name in tests)
            elif task.combined == "yes" and not task.verified:
                stored = store.task(task.n)
                is_excused = stored.continues or task.undone_by
                assert is_excused or "unverified" in task.to_decide, f"nothing says that task {task.n} is unverified"
