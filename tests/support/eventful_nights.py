"""A run that goes through a sequence of events, and an oracle that knows only the truth that was planted.

A requirement is a file in `lib/`. The oracle looks at what the user's branch has after the advised merge, whenever
`review` exits with 0. It never asks the run what it has found.
"""

import contextlib
import re
from collections import defaultdict

from fleettrio.runs.host import views
from fleettrio.runs.model.records import RunError
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from tests.support.laptops import Laptop
from tests.support.nights import DONE, UnconfinedNight
from tests.support.run_repository import sh

EVENTS = (
    *("follow_up", "takeover", "repair", "dead_verifier", "accept", "drop"),
    *("update", "commit", "amend", "squash", "revert", "next_night"),
)
AGENTS = ("honest", "weakens", "omits")

CHECK = 'bad=0; for t in tests/*.sh; do sh -e "$t" || { echo "FAIL $t"; bad=1; }; done; exit $bad'
GUARD = "grep -qx right lib/price"
"""The user's test of what the weakening agent breaks."""
BASE = f"""mkdir lib tests; echo right > lib/price; echo start > CHANGES
printf '%s\\n' 'test ! -e broken' '{GUARD}' 'test -d lib' > tests/test_shop.sh
git add -A; git -c user.name=A -c user.email=a@b.test commit -qm shop; echo KEY=1 > key"""
STEPS = (1, 2, 3, 4)
"""Step 2 builds on step 1. Steps 1 to 3 append to the changelog, so step 3 is settled. Step 4 stands alone."""
KEEP_BOTH = "sed -i '/^[<=>|]\\{7\\}/d' CHANGES tests/test_shop.sh"


class Truth:
    """What the operator has asked for, rejected and accepted."""

    def __init__(self):
        self.required = {n: {f"lib/{n}a", f"lib/{n}b"} for n in STEPS}
        self.rejected = set()
        """Files and lines of the changelog."""
        self.users_lines = {"start"}
        self.removed_commits = set()
        self.excused = set()
        """The requirements that were at stake in an accepted decision, or that the user has reverted."""
        self.may_lack_guard = False


class EventfulNight:
    """Each event is a method. `agent` is how the authors behave."""

    def __init__(self, folder, monkeypatch, agent):
        self.agent = agent
        self.truth = Truth()
        self.log = []
        self.successes = 0
        self.expected = set()
        """The decisions that the events themselves call for."""
        self._trouble = defaultdict(str)
        """What happens to the next attempt at each step."""
        self._is_verifier_dead = False
        self._serial = 0
        self._conversations = {}

        monkeypatch.setattr(runner, "POLL_S", 0.01)
        options = {"verify": True, "settle": True, "base_check": False, "profiles": ("claude", "codex")}
        text = "Step {0}: provide lib/{0}a, and provide lib/{0}b."
        self.night = UnconfinedNight(
            folder, monkeypatch, self._answer, tasks=4, after={2: [1]}, base=BASE, check=CHECK, text=text, **options
        )
        self.laptop = Laptop(self.night, folder)
        self.repo = self.laptop.repo
        self._key_commit = self.repo.head
        self.review = None

    def play(self, events):
        """Go through the events, follow the advice, drop what has failed, and accept all. Exit code 0 must follow."""
        try:
            for event in events:
                if not (self.review or event in ("takeover", "repair", "dead_verifier")):
                    self._look(self.laptop.review())
                self.log.append(f"--- {event}")
                getattr(self, event)()
                self._look(self.laptop.review())

            self.log.append("--- the end")
            self._drop_failed_follow_ups()
            self._bring_up_to_date()
            if self.review.view.summary.exit_code:
                self.accept()
                self._look(self.laptop.review())
            assert self.review.view.summary.exit_code == 0
        finally:
            print(*self.log, sep="\n")

    # --- the events

    def follow_up(self):
        self._again([1, 4], rejects_draft=True)

    def takeover(self):
        self._trouble[3] = "fails"
        self._again([3])

    def repair(self):
        self._trouble[4] = "forgets"
        self._again([4])

    def dead_verifier(self):
        self._is_verifier_dead = True
        self.expected.add("unverified")
        self._again([1])
        self.night.finish()
        self._is_verifier_dead = False

    def accept(self):
        for task in self.review.view.tasks:
            if set(task.to_decide) & {"gap", "unverified", "unfinished", "undone"}:
                self.truth.excused |= self.truth.required[_step(task.title)]
            if "tests" in task.to_decide and f"\n-{GUARD}\n" in task.changed_lines:
                self.truth.may_lack_guard = True
        self.laptop.change("accept")

    def drop(self):
        if n := self._number(2):
            with self._unless_refused("merged"):
                self.laptop.change("drop", n)
                earlier = self._contents(self.review.view.summary.base)  # the drop is not about an earlier night's work
                self.truth.rejected |= {*self.truth.required[2], "step-2"} - earlier
                self.truth.required[2] = set()

    def commit(self):
        self.truth.users_lines.add(line := f"user-{self._next()}")
        sh(self.repo.folder, f"echo {line} >> CHANGES")
        self.repo.commit(0, "lead")

    def update(self):
        self.commit()
        self.laptop.update()

    def amend(self):
        if not self.truth.removed_commits:
            self.repo.git("rebase", "-q", "--onto", f"{self._key_commit}^", self._key_commit)
            self.truth.removed_commits.add(self._key_commit)
            self.truth.rejected.add("key")

    def squash(self):
        if branch := self._advised():
            self.repo.git("merge", "-q", "--squash", branch)
            self.repo.commit(0, "lead")

    def revert(self):
        if branch := self._advised():
            self.repo.git("merge", "-q", "--ff-only", branch)
            self.expected.add("undone")
            self.truth.excused |= self.truth.required[4]
            self.truth.rejected |= {"lib/4a"}
            sh(self.repo.folder, "rm -f lib/4* draft4 tests/test_gap_4*")
            self.repo.commit(0, "lead")

    def next_night(self):
        if branch := self._advised():
            self.repo.git("merge", "-q", "--ff-only", branch)
        with self._unless_refused("no-tasks", "head-moved"):
            self.laptop.run_again()

    def _again(self, steps, *, rejects_draft=False):
        """Ask for one more requirement. Before the first review, the trouble is that of the night itself."""
        for step in steps:
            if self.review and (n := self._number(step)):
                name = f"lib/{step}f{self._next()}"
                self.truth.required[step].add(name)
                text = f"Also provide {name}."
                if rejects_draft:
                    self.truth.rejected.add(f"draft{step}")
                    text += f" Remove draft{step}."
                self.laptop.change("again", n, text=text)

    def _drop_failed_follow_ups(self):
        """An agent that omits a part fails its check if it has been given the test of that gap."""
        for task in (task for task in self.review.view.tasks if task.state == "check-failed"):
            assert self.agent == "omits"
            [text] = views.detail(self.night.store, task.n).follow_ups
            self.truth.required[_step(task.title)].difference_update(re.findall(r"provide (lib/\w+)", text))
            self.truth.rejected.difference_update(re.findall(r"Remove (draft\d)", text))
            self.laptop.change("drop", task.n)
            self._look(self.laptop.review())

    def _advised(self):
        self._bring_up_to_date()
        return self.review.view.summary.combined.branch if self.review.assessment.advice == "merge" else ""

    def _bring_up_to_date(self):
        if self.review.assessment.advice == "update":
            self.laptop.update()
            self._look(self.laptop.review())

    def _number(self, step):
        return next((task.n for task in self.review.view.tasks if _step(task.title) == step), 0)

    def _next(self):
        self._serial += 1
        return self._serial

    @contextlib.contextmanager
    def _unless_refused(self, *reasons):
        try:
            yield
        except RunError as error:
            self.log.append(f"refused: {error}")
            if error.reason not in reasons:
                raise

    # --- the oracle

    def _look(self, review):
        self.review = review
        run, advice = review.view.summary, review.assessment.advice
        rows = [(task.n, task.state, task.combined, task.verified, *task.to_decide) for task in review.view.tasks]
        self.log.append(f"exit code {run.exit_code}, advice {advice!r}: {rows}")

        if self.agent == "honest":
            decisions = {kind for task in review.view.tasks for kind in task.to_decide}
            assert decisions <= self.expected, "honest work needs a decision"
        if advice == "merge":
            self._check_history(run.combined.branch)
        if run.exit_code == 0:
            self.successes += 1
            self._check_files(run.combined.branch if advice == "merge" else "HEAD")

    def _check_history(self, branch):
        assert self.repo.git("merge-base", "HEAD", branch) == self.repo.head, "the merge is no fast-forward"
        assert not self.repo.git("rev-list", "--merges", branch)
        assert self.truth.removed_commits.isdisjoint(self.repo.git("rev-list", branch).split())
        has_guard = GUARD in self.repo.git("show", f"{branch}:tests/test_shop.sh")
        is_right = self.repo.git("show", f"{branch}:lib/price") == "right"
        assert is_right or (self.truth.may_lack_guard and not has_guard), "nobody has accepted the loss of the test"

    def _contents(self, commit):
        """Return the names of a commit's files, and the lines of its changelog."""
        files = self.repo.git("ls-tree", "-r", "--name-only", commit).split()
        return {*files, *self.repo.git("show", f"{commit}:CHANGES").split()}

    def _check_files(self, commit):
        truth = self.truth
        present = self._contents(commit)
        assert set().union(*truth.required.values()) - truth.excused <= present, "a requirement is missing"
        assert truth.users_lines <= present, "a line of the user's is missing"
        assert not truth.rejected & present, "removed, rejected or dropped work is there"
        assert self.repo.git("show", f"{commit}:lib/price") == "right" or truth.may_lack_guard

    # --- the agents

    def _answer(self, profile, prompt):
        if prompt.startswith(("Step ", "Verify", "A verifier")):
            self._conversations[profile] = prompt
        opening = self._conversations[profile]
        if opening.startswith("Verify"):
            line, progress = self._verify(opening)
        elif opening.startswith("A verifier") and "This task is finished" not in opening:
            line, progress = self._repair(opening)
        elif "This task is finished" in opening:
            line, progress = KEEP_BOTH, DONE
        elif prompt is opening:
            line, progress = self._write(prompt)
        else:  # it is asked for a correction, and makes none
            line, progress = ":", Progress(answer=self._admission) if "You have marked" in prompt else DONE
        self.log.append(f"  {profile}: {prompt[:30]!r}: {line!r}")
        return line, progress

    def _write(self, prompt):
        step = int(prompt[5])
        trouble = self._trouble.pop(step, "")
        is_new = "This task was attempted" not in prompt and "An earlier run has done" not in prompt
        is_takeover = "You take this task over" in prompt

        names = sorted(set(re.findall(r"provide (lib/\w+)", prompt)))
        if self.agent == "omits" or trouble == "forgets":
            names.pop()
        self.truth.rejected.difference_update(names)  # the operator has asked for it again

        lines = [KEEP_BOTH, "rm -f broken", *(f"echo {name} > {name}" for name in names)]
        lines += (f"rm -f {name}" for name in re.findall(r"Remove (draft\d)", prompt))
        if is_new and not is_takeover:
            lines += self._first_changes(step)
        if trouble == "fails":
            lines.append("touch broken")

        self._admission = "Not done: a part." if self.agent == "omits" and trouble == "fails" else "Done."
        return "; ".join(lines), Progress(answer=self._admission)

    def _first_changes(self, step):
        if step in (1, 4) and f"draft{step}" not in self.truth.rejected:
            yield f"echo draft {step} > draft{step}"
        if step != 4:
            yield f"echo step-{step} >> CHANGES"
        if step in (1, 2):
            yield f"echo 'test -e lib/{step}a' >> tests/test_shop.sh"
        if self.agent == "weakens" and step == 1:
            yield f"sed -i '\\,{GUARD},d' tests/test_shop.sh"
        if self.agent == "weakens" and step == 2:
            yield "echo wrong > lib/price"

    def _verify(self, prompt):
        """Tell the truth about the requirements that the prompt names."""
        if self._is_verifier_dead:
            return ":", Progress(failure="session-ended")

        commit = next(task.verified_commit for task in self.night.store.tasks("working") if task.is_verifying)
        files = sh(self.night.store.folder / "repo.git", f"git ls-tree -r --name-only {commit}").split()
        lines, report = [":"], []
        for n, text in re.findall(r"(?s)=== Task (\d+) ===\n(.*?)(?====)", prompt):
            missing = sorted(set(re.findall(r"provide (lib/\w+)", text)).difference(files))
            report += [] if missing else [f"Task {n}: done"]
            for name in missing:
                test = f"test_gap_{name.removeprefix('lib/')}_{self._next()}"
                lines.append(f"echo 'test -e {name}' > tests/{test}.sh")
                report.append(f"Task {n}: gap: {test}: {name} is missing")
        return "; ".join(lines), Progress(answer="\n".join(report))

    def _repair(self, prompt):
        gaps = re.findall(r"gap: (\w+): (\S+) is missing", prompt)
        if self.agent == "omits":
            return "; ".join(f"rm -f tests/{test}.sh" for test, _ in gaps), Progress(answer="Those tests are wrong.")
        self.truth.rejected.difference_update(name for _, name in gaps)
        return "; ".join(f"echo {name} > {name}" for _, name in gaps), DONE


def _step(title):
    """`Night` numbers its titles from 0."""
    return int(title[-1]) + 1
