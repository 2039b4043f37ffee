"""`review` shows only what it has fetched, and a host cannot choose other refs than the run's."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

from fleettrio._util.transfers import FileError
from fleettrio.errors import FAILED
from fleettrio.git.projects.packs import opened
from fleettrio.runs.laptop.fetching import fetch_run
from fleettrio.schema.base import Done
from fleettrio.schema.files import Downloaded
from fleettrio.schema.runs import Combined, PackedRun, RunOptions, RunView
from tests.support.repositories import Repo
from tests.support.run_views import results, view

ALL = "run/tasks/all"


@pytest.fixture
def repo(tmp_path):
    return Repo.new(tmp_path / "shop", a="1")


def fetch(repo, refs, shown, omitted=()):
    """Fetch from a host that packs `refs`, and shows each of the commits `shown` in turn."""
    index = msgspec.json.encode(refs)
    data = index + subprocess.check_output(["git", "pack-objects", "-q", "--stdout"], input=b"", cwd=repo.folder)
    run = msgspec.structs.replace(view().summary, name="tasks", base=repo.head, head=repo.head, exit_code=0)

    def call(method, _params):
        if method == "run.show":
            summary = msgspec.structs.replace(run, combined=Combined(ALL, shown.pop(0)))
            return RunView(summary=summary, options=RunOptions(), agents=[], detail="", tasks=[], next=0)
        if method == "run.results":
            return results(run)
        if method == "run.fetched":
            return Done()
        return PackedRun(len(data), len(data), len(index), [*omitted]) if method == "run.pack" else Downloaded(data)

    with opened(repo.folder) as scratch:
        return fetch_run(call, scratch, run).view.summary


@pytest.mark.parametrize(
    "ref",
    [
        "refs/heads/other",
        "refs/heads/run/other/all",
        "refs/fleettrio/runs/../../heads/other",
        "refs/fleettrio/runs/other/1/a",
        f"refs/heads/{ALL};id",
        f"refs/heads/{ALL}\ndelete refs/heads/main",
    ],
)
def test_a_foreign_ref_is_refused(repo, ref):
    before = repo.git("for-each-ref")
    with pytest.raises(FileError) as caught:
        fetch(repo, {ref: repo.head}, [repo.head])
    assert (caught.value.reason, repo.git("for-each-ref")) == ("malformed", before)


def test_a_run_that_has_advanced_is_read_again(repo):
    old = repo.head
    new = repo.commit(0, "lead")
    assert fetch(repo, {f"refs/heads/{ALL}": new}, [old, new]).combined.commit == repo.git("rev-parse", ALL) == new


def test_simultaneous_fetches_all_succeed(repo):
    commits = [repo.commit(minute, "lead") for minute in range(4)]
    with ThreadPoolExecutor(len(commits)) as pool:
        runs = [*pool.map(lambda commit: fetch(repo, {f"refs/heads/{ALL}": commit}, [commit]), commits)]
    assert [(run.exit_code, run.combined.branch) for run in runs] == [(0, ALL)] * len(commits)


def test_a_result_that_stays_on_the_host_is_no_success(repo):
    run = fetch(repo, {}, [repo.head], ["too large"])
    assert (run.combined.branch, run.exit_code) == (None, FAILED)
    assert fetch(repo, {f"refs/heads/{ALL}": repo.head}, [repo.head], ["kept work is too large"]).exit_code == FAILED
