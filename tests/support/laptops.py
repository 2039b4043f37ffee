"""The operator's side of a `Night`: the clone's real code, whose calls go straight to the host's functions."""

import functools
from types import SimpleNamespace

import msgspec

from fleettrio.cli.runs.changes import check_not_merged
from fleettrio.git.projects.packs import opened
from fleettrio.runs.host import edits, packing, results, starting, views
from fleettrio.runs.host.branch_updates import update_branch
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.laptop.branch_updates import send_branch
from fleettrio.runs.laptop.continuing import continuation
from fleettrio.runs.laptop.fetching import fetch_run
from fleettrio.runs.laptop.finding import KnownRun, remember
from fleettrio.runs.laptop.results import fetch_results
from fleettrio.runs.laptop.run_plan import RunPlan
from fleettrio.runs.reading.task_file import TaskFile
from fleettrio.schema.base import Done
from fleettrio.schema.files import Downloaded
from fleettrio.schema.runs import ChangeTask, PreparedRun, RunProfile
from tests.support.repositories import Repo

ROOM = 2**24


class Laptop:
    """Each method is one command in the night's project. `review` first lets the run finish."""

    def __init__(self, night, folder):
        self.night = night
        self.repo = Repo(folder / "shop")
        self._transfer = folder / "transfer"
        self._remember()

    def review(self):
        summary = self.night.finish().summary
        with opened(self.repo.folder) as repo:
            return fetch_run(self._call, repo, summary)

    def change(self, action, *numbers, text=""):
        summary = views.summary(self.night.store, "box")
        if action != "accept":
            with opened(self.repo.folder) as repo:
                check_not_merged(SimpleNamespace(call=self._call), repo, summary, [*numbers], text)
        first, *others = numbers or [0]
        edits.change(self.night.store, ChangeTask("box", summary.id, first, action, text, others=others))

    def update(self):
        view = self.review().view
        with opened(self.repo.folder) as repo:
            recorded = fetch_results(self._call, repo, "box", view.summary.id)
            send_branch(self._call, repo, view, recorded, "", lambda *_: None)

    def run_again(self):
        """Start the next night from HEAD."""
        night = self.night
        request = night.request
        plan = RunPlan(
            name="tasks", tasks=TaskFile(request.tasks, []), options=request.options, directory=self.repo.folder
        )
        with opened(self.repo.folder) as repo:
            continued = continuation(repo, plan)
        if not continued.updated:
            request = msgspec.structs.replace(request, base=self.repo.head, earlier=continued.earlier)
            profiles = [RunProfile(name, True, False) for name in night.store.run().team]
            started = starting.start(night.paths.runs_dir, self.repo.folder, request, profiles, "box")
            night.store = RunStore(night.paths.runs_dir / started.id)
            self._remember()

    def _remember(self):
        with self.night.store.editing_run() as run, opened(self.repo.folder) as repo:
            run.branch = "main"
            remember(repo, KnownRun(run.id, run.name, "box", run.base))

    def _call(self, method, params):
        store, transfer = self.night.store, self._transfer
        methods = {
            "run.show": lambda: views.page(store, "box", params.first, ROOM),
            "run.results": lambda: results.page(store, "box", params.first, ROOM),
            "run.task": lambda: views.detail(store, params.n),
            "run.pack": lambda: packing.pack(store, params, transfer, ROOM, ROOM)[0],
            "run.download": lambda: Downloaded(transfer.read_bytes()[params.offset :]),
            "run.prepare": lambda: PreparedRun("box", [], "transfer", ROOM, True, limit=ROOM),
            "run.upload": lambda: transfer.write_bytes(params.data),
            "run.update": functools.partial(update_branch, store, params, transfer),
            "run.fetched": Done,
        }
        return msgspec.json.decode(msgspec.json.encode(found := methods[method]()), type=type(found))
