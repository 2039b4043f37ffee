"""A run is refused if a task's document stays behind, or if the project's tests would not run."""

import pytest

from fleettrio.git.projects.packs import opened
from fleettrio.runs.laptop.continuing import Continuation
from fleettrio.runs.laptop.named_documents import missing_documents
from fleettrio.runs.laptop.readiness import check_documents, require_check
from fleettrio.runs.laptop.run_plan import RunPlan
from fleettrio.runs.model.records import RunError
from fleettrio.schema.runs import EarlierWork, RunOptions
from tests.support.e2e.teams import new_project
from tests.support.plan_files import read

UNTRACKED = ("tasks.md", "design.md", "my notes.md", "docs/api.yaml", "drafts/page.png", "src/README.md", "try.py")
IGNORED = (
    *(".kiro/tasks.md", ".kiro/design.md", ".kiro/schema.json", "private/rules.md", "private/shared.md"),
    *("private/settings.json", "build/report.md"),
)


def write(repo, files):
    for name, text in files.items():
        (repo.folder / name).parent.mkdir(exist_ok=True)
        (repo.folder / name).write_text(text)


def plan_of(repo, text="- A", file="tasks.md", check="", **fields):
    options = RunOptions(check=check)
    folder = repo.folder
    return RunPlan(name="tasks", tasks=read(text), options=options, directory=folder, file=folder / file, **fields)


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    repo = new_project(tmp_path_factory.mktemp("shop"))
    write(repo, {".gitignore": ".kiro/\nprivate/\nbuild/\n", "docs/guide.md": ""})
    repo.commit(0, "lead")
    write(repo, dict.fromkeys((*UNTRACKED, *IGNORED), "") | {".worktreeinclude": "private/shared.md\n"})
    with opened(repo.folder) as scratch:
        yield repo, scratch


@pytest.mark.parametrize(
    ("file", "task", "untracked", "ignored"),
    [
        ("tasks.md", "Use the format of design.md.", ["design.md"], []),
        ("tasks.md", "Write the parser according to [the design](./design.md#format)", ["design.md"], []),
        ("tasks.md", "Write the design.md parser", ["design.md"], []),
        ("tasks.md", "Follow `my notes.md`", ["my notes.md"], []),
        ("tasks.md", "Add the routes of api.yaml", ["docs/api.yaml"], []),
        ("tasks.md", "Match the pictures in drafts/", ["drafts/page.png"], []),
        ("tasks.md", "Add a page\n\n## Notes\nKeep to private\\rules.md", [], ["private/rules.md"]),
        (".kiro/tasks.md", "Use design.md and schema.json", [], [".kiro/design.md", ".kiro/schema.json"]),
        (".kiro/tasks.md", "Use ../design.md", ["design.md"], []),
        ("tasks.md", "Create design.md\n- Link design.md from the guide", [], []),
        ("tasks.md", "Write the results to `design.md`, and add docs/api.yaml to .gitignore", [], []),
        ("tasks.md", "Describe it in docs/new.md, like docs/guide.md, README.md and all of docs/", [], []),
        ("tasks.md", "Do as tasks.md says, and see https://example.com/design.md", [], []),
        ("tasks.md", "Fix the totals in build/report.md, and load private/settings.json from private/", [], []),
        ("tasks.md", "Follow private/shared.md", [], []),
    ],
)
def test_only_a_document_that_a_task_needs_and_no_checkout_gets_is_missing(shop, file, task, untracked, ignored):
    repo, scratch = shop
    plan = plan_of(repo, f"- [ ] {task}".replace("\n- ", "\n- [ ] "), file)
    assert missing_documents(scratch, plan, plan.tasks.tasks) == (untracked, ignored)


def test_the_refusal_has_a_remedy_for_each_document_and_spares_finished_tasks(shop):
    repo, scratch = shop
    plan = plan_of(repo, "- Follow design.md and private/rules.md")
    continued = Continuation(plan.tasks, EarlierWork(), None, [])
    with pytest.raises(RunError, match=r"design\.md.*private/rules\.md") as caught:
        check_documents(scratch, plan, continued)
    assert "commit design.md, and name the ignored private/rules.md in .worktreeinclude" in caught.value.hint
    check_documents(scratch, plan, continued._replace(earlier=EarlierWork(done=[plan.tasks.tasks[0].key])))
    plan.allow_dirty = True
    check_documents(scratch, plan, continued)


@pytest.mark.parametrize(
    ("files", "test"),
    [
        ({"tests/test_app.py": ""}, "tests/test_app.py"),
        ({"src/cart.test.ts": ""}, "src/cart.test.ts"),
        ({"src/main.rs": "", "src/tax.rs": "mod tests {\n    #[test]\n}"}, "src/tax.rs"),
        ({"src/main.rs": "fn main() {}", "specs/api.yaml": "", "tests/plan.md": ""}, None),
    ],
)
def test_a_project_with_tests_needs_a_check_or_an_empty_one(tmp_path, files, test):
    repo = new_project(tmp_path)
    write(repo, files)
    repo.commit(0, "lead")

    def refusal(**fields):
        try:
            require_check(scratch, plan_of(repo, **fields))
        except RunError as error:
            return str(error)
        return None

    with opened(repo.folder) as scratch:
        assert refusal(omitted=["check"]) == (
            test and f"the project has tests, such as {test}, but the run has no check"
        )
        assert (refusal(omitted=[]), refusal(omitted=["check"], check="make test")) == (None, None)
