"""Store a run on a host as if it had happened. The daemon starts no runner until it next looks at its runs."""

from fleettrio.runs.git.comparison import compare
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host import starting
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.patches import Patch
from fleettrio.runs.model.records import Attempt, Evidence, now_ms
from fleettrio.schema.runs import Combined, NewTask, RunOptions, RunProfile, RunRequest


def stored_run(paths, repo, state="finished", *, name="tasks", text="Add a file", **fields):
    """Return the store of a run whose one task has passed, by writing its `text` to `new.txt`."""
    request = RunRequest(
        name=name,
        project=repo.git("rev-list", "--max-parents=0", "HEAD"),
        project_name=repo.folder.name,
        base=repo.head,
        branch="main",
        tasks=[NewTask(text, text, "key")],
        options=RunOptions(check="true"),
        files={".env": (0o700, b"SECRET=1\n")},
    )
    drafts = paths.state_dir / "drafts"
    started = starting.start(drafts, repo.folder, request, [RunProfile("scripted", False, False)], "")
    store = RunStore(drafts / started.id)
    repository = Repository(store.folder)
    checkout = repository.checkout("agent")
    checkout.reset(request.base)
    (checkout.path / "new.txt").write_text(f"{text}\n")
    with store.editing_run() as run, store.editing(1) as task:
        task.state = "passed"
        task.combined = "yes"
        task.answer = task.output = text
        task.origin = run.base
        task.commit = checkout.snapshot(text).commit
        task.patches = [Patch(run.base, task.commit, run.base, carriers=[task.commit])]
        task.changes = compare(repository.objects.git, run.base, task.commit).changes
        task.history = [Attempt(agent=run.agents[0].name, started_at=now_ms(), outcome="passed", answers=[text])]
        run.agents[0].state = "ready"
        run.combined = Combined(f"run/{name}/all", task.commit, "passed")
        run.combined_revision = run.revision
        run.enter(state)
        for field, value in fields.items():
            setattr(run, field, value)
        store.put_evidence(Evidence(tip=run.combined.commit or "", commits={1: task.commit}))
    checkout.remove()
    paths.runs_dir.mkdir(exist_ok=True)
    folder = store.folder.rename(paths.runs_dir / started.id)
    drafts.rmdir()
    return RunStore(folder)
