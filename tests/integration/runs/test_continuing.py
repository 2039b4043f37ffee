"""What a file does to an earlier run of it: after a merge of a part, and if it is read differently."""

import pytest

from fleettrio.git.projects.packs import opened
from fleettrio.runs.host import results, starting, upkeep
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.laptop.continuing import continuation, refresh
from fleettrio.runs.laptop.finding import KnownRun, remember
from fleettrio.runs.laptop.plan_file import Place, place_of
from fleettrio.runs.laptop.run_plan import RunPlan
from fleettrio.runs.model.patches import Patch
from fleettrio.runs.model.records import Evidence, RunError
from fleettrio.runs.reading.task_file import TaskFile
from fleettrio.schema.runs import Combined, NewTask, RunOptions, RunProfile, RunRequest
from tests.support.e2e.teams import new_project
from tests.support.run_repository import sh

LINES = "".join(f"{n}\n" for n in range(20))


class Project:
    """A clone and its host. A plan is written as `a b:a c:a,b`, with each task's predecessors after its colon."""

    def __init__(self, tmp_path):
        self.repo = new_project(tmp_path)
        self.folder = tmp_path / "runs"
        self.root = self.repo.commit(0, "lead", log=LINES)
        self.store = None
        self.sh("git config user.name A; git config user.email a@b.test")

    def run(self, plan, ticked=(), **fields):
        """Return the result of `fleettrio run`, or the reason for its refusal."""
        items = (item.partition(":") for item in plan.split())
        tasks = [NewTask(key, key, key, [*filter(None, after.split(","))]) for key, _, after in items]
        fields = {"name": "tasks", "source": "clone/file", "format": "sections", "list_name": "tasks"} | fields
        asked = {name: value for name, value in fields.items() if name in RunPlan.__struct_fields__}
        plan = RunPlan(
            tasks=TaskFile(tasks, [*ticked], fields["format"] or "list"),
            options=RunOptions(),
            directory=self.repo.folder,
            **asked,
        )
        with opened(self.repo.folder) as repo:
            refresh(self.call, repo, plan)
            try:
                continued = continuation(repo, plan)
                request = RunRequest(
                    project=self.root,
                    project_name="project",
                    base=self.repo.head,
                    tasks=continued.tasks.tasks,
                    ticked=continued.tasks.ticked,
                    options=RunOptions(),
                    earlier=continued.earlier,
                    **fields,
                )
                started = starting.start(self.folder, self.repo.folder, request, [RunProfile("a", False, False)], "")
            except RunError as error:
                return error.reason
            remember(repo, KnownRun(started.id, started.name, "", request.base, request.source))
        self.notes = continued.notes
        self.store = RunStore(self.folder / started.id)
        if started.is_new:
            self.store.enter("running")
        return started

    def call(self, method, params):
        store = RunStore(self.folder / params.run)
        if method == "run.merged":
            return upkeep.note_merged(store, params)
        return results.page(store, "", params.first, 0)

    def finish(self, combined="", **outcomes):
        """End the run. An outcome is a state, or a shell line whose work passes and is put on the task's branch."""
        tips = {}
        with self.store.editing_run() as run:
            for task in self.store.tasks():
                outcome = outcomes.get(task.key, "blocked")
                tips[task.n] = next((tips[n] for n in task.after), run.base)
                task.state = "passed" if " " in outcome else outcome
                if task.state == "passed":
                    self.sh(f"git switch -qC {task.key} {tips[task.n]}; {outcome}; save")
                    task.origin = tips[task.n]
                    task.commit = tips[task.n] = self.repo.head
                    task.patches = [Patch(task.origin, task.commit, run.base)]
                    task.combined = "yes" if task.key in combined else "conflict"
                self.store.put(task)
            if combined:
                self.combine(run, combined)
            run.enter("finished")
        self.sh("git switch -q main")

    def combine(self, run, keys):
        """Put one commit for each of these tasks on the branch `all`."""
        self.sh(f"git switch -qC all {run.base}")
        for task in (task for task in self.store.tasks() if task.key in keys and task.commit):
            self.sh(f"git cherry-pick -n {task.commit}; git commit -qm 'Task {task.n}'")
            task.patches[0].carriers = [self.repo.head]
            self.store.put(task)
        run.combined = Combined("run/tasks/all", self.repo.head, "passed")
        self.store.put_evidence(Evidence(tip=self.repo.head))

    def sh(self, line):
        sh(self.repo.folder, f"save() {{ git add -A; git commit -qm own; }}; {line}")

    def plan(self):
        keys = {task.n: task.key for task in self.store.tasks()}
        items = (f"{task.key}:{','.join(keys[n] for n in task.after)}" for task in self.store.tasks())
        return " ".join(item.rstrip(":") for item in items)


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


@pytest.mark.parametrize(
    ("merge", "rest"),
    [
        ("git merge -q all; touch fix; save", "d e:d"),
        ("git merge -q --squash all; save; echo own > log; save", "d e:d"),
        ("{ echo own; cat log; } > new; mv new log; save; git merge -q --squash all; save", "d e:d"),
        ("touch own; save; git cherry-pick a b; echo own >> log; save", "c d e:d"),
        ("touch own; save; git switch -qc copy all; git rebase -q main", "d e:d"),
        ("git merge -q --squash a; save", "b c d:b e:d"),
        ("echo own >> log; save", None),
    ],
)
def test_a_new_run_has_only_what_head_lacks(project, merge, rest):
    plan = "a b:a c d:b e:d"
    project.run(plan)
    project.finish("abc", a="echo a >> log", b="echo b >> log", c="touch c", d="failed")
    project.sh(merge)
    started = project.run(plan)
    if rest is None:
        assert started == "head-moved"
    else:
        assert (started.name, project.plan()) == ("tasks-2", rest)


def test_a_step_that_only_undoes_another_is_not_taken_for_merged(project):
    project.run("a b:a")
    project.finish("ab", a="touch kept shim", b="rm shim")
    project.sh("git merge -q --squash a; save")
    project.run("a b:a")
    assert (project.plan(), project.notes[-1][:35]) == ("b", "task 2 of the run tasks: HEAD lacks")


def test_later_rounds_repeat_nothing(project):
    plan = "a idle:a dropped b:idle late:b c:late d:c"
    project.run(plan)
    project.finish("a", a="touch a", idle="no-change", dropped="touch x", b="failed", late="no-change")
    with project.store.editing(3) as task:
        task.dropped_by = "review"
    project.sh("git merge -q all")
    assert project.run("a b", source="clone/other") == "head-moved"
    assert project.run(f"{plan} new:dropped") == "dropped-step"
    second = project.run(plan)
    assert project.plan() == "b late:b c:late d:c"
    assert project.notes[-1].startswith("task 2 of the run tasks: changed nothing")
    again = project.run(plan)
    assert (again.id, again.added, again.dropped) == (second.id, [], [])
    project.run(plan.replace("a idle:a", "new a:new idle:a"))
    assert project.plan() == "b:new late:b c:late d:c new"
    project.run(plan)

    project.finish(b="failed")
    project.sh("touch fix; save")
    assert (project.run(plan).name, project.plan()) == ("tasks-3", "b late:b c:late d:c")
    project.finish("bc", b="touch b", late="no-change", c="touch c", d="failed")
    project.sh("touch other; save")
    assert project.run(plan) == "head-moved"
    project.sh("git merge -q --squash all; save")
    assert (project.run(plan.replace("b:idle", ""), ticked=["b"]).name, project.plan()) == ("tasks-4", "d")
    project.finish("d", d="touch d")
    project.sh("git merge -q all")
    assert project.run(plan) == "no-tasks"
    project.run(plan, new=True)
    assert project.plan() == "idle dropped late:idle"


def test_only_the_same_reading_updates_a_run(project):
    readings = {
        "flat": ("a b", {"format": "list"}),
        "old": ("a b", {"format": ""}),
        "after": ("a b:a", {"format": "list"}),
        "chained": ("a b:a", {"format": "list", "in_order": True}),
        "plan": ("a b:a", {}),
    }

    def run(reading, name):
        plan, fields = readings[reading]
        return project.run(plan, name=name, list_name="", **fields)

    accepted = set()
    for stored in readings:
        first = run(stored, stored)
        for given in readings.keys() - {stored}:
            if (result := run(given, stored)) != "other-reading":
                assert result.id == run(stored, stored).id == first.id
                accepted.add(f"{stored}>{given}")
    assert accepted == {"flat>old", "old>flat", "flat>after", "after>flat"}


def test_a_plan_does_not_repeat_the_work_of_its_list_or_the_converse(project):
    as_plan = {"name": "shop", "list_keys": ["x", "y"]}
    as_list = project.run("x y", format="", source="")
    assert project.run("a b:a", **as_plan) == "other-reading"
    project.finish("x", x="touch x", y="failed")
    project.sh("touch own; save")
    assert project.run("a b:a", **as_plan) == "other-reading"
    assert project.run("a b:a", list_keys=["x"], taken=["tasks"]) == "other-reading"
    project.sh("git merge -q all")
    plan = project.run("a b:a", **as_plan)
    assert plan.id != as_list.id
    assert project.run("z", format="") == "other-reading"
    assert project.run("z", format="", new=True).is_new
    assert project.run("a b:a", **as_plan).id == plan.id
    project.run("a b:a", new=True, **as_plan)
    project.finish("a", a="touch a", b="failed")
    project.sh("git merge -q all")
    assert project.run("y", name="rest", format="list") == "other-reading"
    assert project.run("y", name="rest", format="list", new=True).is_new


def age(project):
    """Make the run one that an earlier release has read."""
    with project.store.editing_run() as run:
        run.reader -= 1


@pytest.mark.parametrize("plan", ["a b:a", "a b:a c:a d", "a x:a c:x", "a b c"], ids=["drop", "add", "key", "order"])
def test_an_update_keeps_the_tasks_that_an_earlier_release_has_read_or_is_refused(project, plan):
    stored = "a b:a c:a"
    first = project.run(stored)
    age(project)
    assert (project.run(plan), project.plan()) == ("other-reading", stored)
    assert [task.state for task in project.store.tasks()] == ["queued", "waiting", "waiting"]
    project.finish(a="failed")
    again = project.run(stored, rerun_failed=True)
    assert (again.id, again.repeated, project.plan()) == (first.id, [1], stored)


def test_the_next_night_does_not_repeat_what_an_earlier_release_has_read_with_another_key(project):
    project.run("a b")
    age(project)
    project.finish("a", a="touch a", b="failed")
    project.sh("git merge -q all")
    assert project.run("x b") == "other-reading"
    assert (project.run("a b c").name, project.plan()) == ("tasks-2", "b c")


def test_a_plans_place_gives_its_name_and_path(project, tmp_path):
    top = project.repo.folder
    names = {
        "specs/003-init/tasks.md": "003-init",
        "docs/plans/2027-login.md": "2027-login",
        ".taskmaster/tasks/tasks.json": "taskmaster",
        ".beads/issues.jsonl": "beads",
        "scripts/ralph/prd.json": "ralph",
        "docs/plan.md": "plan",
        "../tasks.md": "tasks",
    }
    assert {file: place_of(top / file, top).plan_name for file in names} == names
    project.sh("mkdir auth; touch auth/tasks.md; save; touch plan.md")
    assert place_of(top / "auth/tasks.md", top / "src")[:3] == ("tasks", "auth", "../auth/tasks.md")
    assert (
        place_of(top / "plan.md", top)
        == place_of(top / "plan.md", tmp_path)
        == Place("plan", "plan", file=top / "plan.md")
    )
