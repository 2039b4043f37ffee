"""A run in the test's process, with real git and checks, and an agent whose progress the test dictates."""

import subprocess

import msgspec

from fleettrio._util import shell_commands
from fleettrio.boundary.kernel import missing_boundary
from fleettrio.config.paths import resolve_paths
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host import starting, updates, views
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.runner import attempts, trials
from fleettrio.runs.runner import main as runner
from fleettrio.runs.runner.agents import Progress
from fleettrio.runs.runner.availability import Availability
from fleettrio.schema.runs import ExtraOptions, NewTask, RunOptions, RunProfile, RunRequest
from tests.support.repositories import Repo
from tests.support.run_repository import sh

DONE = Progress(answer="Done.")


def omit_stamps(monkeypatch):
    """Start commands with only the mark of their tree. The stamp needs a full fork of this large process."""
    monkeypatch.setattr(shell_commands, "stamper", lambda _env: None)


class Night:
    """A run. Each poll takes the next entry of `script`: the shell line that the agent runs, and its progress.

    `script` can also be a function of the agent's profile and its prompt. `verifier` may be none of the `profiles`.

    `base` is a shell line that adds to the project's files. `after` has the predecessors of tasks, by number. A run
    settles and verifies nothing unless `settle` or `verify` is given.
    """

    def __init__(
        self, folder, monkeypatch, script, *, tasks=1, profiles=("claude",), base=":", files=(), after=None, **options
    ):
        options = {"settle": False, "verify": False, "skip_permissions": bool(missing_boundary())} | options
        plan = options.pop("plan", "")
        text = options.pop("text", "Do it.")
        is_stateless = options.pop("stateless", False)
        further = {options.get("verifier")} - {None, *profiles}
        self.prompts = []
        self.permits = []
        self.on_end = []
        """Shell lines that run, one each time, when the agent is ended after a prompt."""
        night = self

        class Agent:
            def __init__(self, _socket, _token, _name, profile, cwd):
                self.profile = profile
                self.cwd = cwd

            def question(self):
                return ""

            def start(self, permit):
                night.permits.append(permit)

            outage = question
            processes = list

            def end_leftovers(self, _earlier):
                pass

            def end(self):
                if night.prompts and night.on_end:
                    subprocess.run(["sh", "-c", night.on_end.pop(0)], cwd=self.cwd, check=True)

            def send(self, text, key):
                night.prompts.append(text)
                self.prompt = text
                return key

            def poll(self, *_):
                line, progress = script(self.profile, self.prompt) if callable(script) else script.pop(0)
                subprocess.run(["sh", "-c", line], cwd=self.cwd, check=True)
                return progress

        monkeypatch.setattr(attempts, "Agent", Agent)
        monkeypatch.setattr(trials, "ask_version", lambda *_: "1.0.0")
        self.paths = resolve_paths({"FLEETTRIO_HOME": str(folder / "home")})
        repo = Repo.new(folder / "shop", README_md="shop", _gitignore="build/\n*.out\n")
        sh(
            repo.folder,
            f"{base}; git add -A; git -c user.name=A -c user.email=a@b.test commit -q --allow-empty -m base",
        )
        extra = {name: options.pop(name) for name in ExtraOptions.__struct_fields__ if name in options}
        keys = {n - 1: [str(each - 1) for each in numbers] for n, numbers in (after or {}).items()}
        items = [NewTask(f"Task {n}", text.format(n + 1), str(n), keys.get(n, [])) for n in range(tasks)]
        self.request = request = RunRequest(
            name="tasks",
            project=repo.head,
            project_name="shop",
            base=repo.head,
            tasks=items,
            options=RunOptions(**options),
            extra=extra,
            plan=plan,
            files={name: (0o600, text.encode()) for name, text in dict(files).items()},
        )
        started = starting.start(
            self.paths.runs_dir,
            repo.folder,
            request,
            [
                RunProfile(name, True, False, is_stateless, is_headless=True, only_verifies=name in further)
                for name in (*profiles, *further)
            ],
            "box",
        )
        self.store = RunStore(self.paths.runs_dir / started.id)
        agents = self.store.run().agents
        self.availability = Availability({agent.name: agent.profile for agent in agents})
        self.slots = [attempts.Slot(self.paths, "", self.store, Repository(self.store.folder), each) for each in agents]

    def work(self, slot=0):
        while self.slots[slot].advance(self.availability):
            pass

    def finish(self):
        runner.Runner(self.paths, "", self.store).run()
        return views.page(self.store, "box", 1, 2**20)

    def update(self, **fields):
        return updates.update(self.store, msgspec.structs.replace(self.request, **fields))

    def task(self, n=1):
        return views.detail(self.store, n).task


class UnconfinedNight(Night):
    """A run for tests of the runner's decisions. The boundary and the stamp cost far more than a short check."""

    def __init__(self, folder, monkeypatch, script, **options):
        omit_stamps(monkeypatch)
        super().__init__(folder, monkeypatch, script, skip_permissions=True, **options)
