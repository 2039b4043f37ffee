"""No secret of an included file or of the environment is in what a run shows or sends."""

import msgspec
import pytest

from fleettrio.runs.host import packing, views
from fleettrio.runs.runner.agents import Progress
from fleettrio.schema.runs import PackRun
from tests.support.nights import DONE, UnconfinedNight
from tests.support.run_repository import RunRepository, make_source, sh

INCLUDED = {"DB_PASSWORD": "tulips", "API_KEY": "qwertzuiopasdfgh", "WEBHOOK": "https://chat.example.test/shop/alerts"}
TOKEN = "made-up-7"
KEY = "q8Zr-41xWm0pLk"
SECRETS = (*INCLUDED.values(), TOKEN)
FILES = {"env.out": "".join(f"{name}={value}\n" for name, value in INCLUDED.items())}
COMMIT = "git add -A; git commit -qm"


@pytest.fixture
def night(tmp_path, monkeypatch):
    monkeypatch.setenv("GITHUB_TOKEN", TOKEN)
    return lambda *script, files=FILES, **options: UnconfinedNight(
        tmp_path, monkeypatch, [*script], files=files, **options
    )


def download(run):
    """Return all the objects that `review` gets, and check that the download counts as complete."""
    file = run.store.folder.parent / "download"
    packed, revision = packing.pack(run.store, PackRun("box", "1", "1", [], False), file, 2**30, 2**20)
    assert (packed.omitted, revision) == ([], run.store.run().revision)
    file.write_bytes(file.read_bytes()[packed.index_size :])
    unpack = "git init -q clone; cd clone; git unpack-objects -q < ../download"
    return sh(file.parent, f"{unpack}; git cat-file --batch-all-objects --batch")


def leaked(run):
    text = download(run) + msgspec.json.encode([run.finish(), views.detail(run.store, 1)]).decode()
    return [secret for secret in SECRETS if secret in text]


def test_answers_and_the_output_of_checks_are_masked(night):
    answer = Progress(answer=f"I used {', '.join(SECRETS)}.")
    run = night(("touch a", answer), check="cat env.out; echo $GITHUB_TOKEN")
    assert run.finish().summary.exit_code == 0
    assert run.task().answer == "I used [secret], [secret], [secret], [secret]."
    assert (views.detail(run.store, 1).output.count("[secret]"), leaked(run)) == (4, [])


@pytest.mark.parametrize("line", ["echo $GITHUB_TOKEN > b", "grep DB_ env.out > b", f"{COMMIT} $GITHUB_TOKEN"])
def test_work_with_a_secret_fails_and_stays_on_the_host(night, line):
    run = night((f"echo WORK > a; {line}", DONE), *[(":", DONE)] * 3, attempts=1)
    [task] = run.finish().tasks
    assert (task.state, task.reason, leaked(run)) == ("failed", "unclean", [])
    origin = "DB_PASSWORD in env.out" if "DB_" in line else "GITHUB_TOKEN in the environment"
    assert (origin in run.prompts[1], origin in task.cause) == (True, True)
    assert [secret for secret in SECRETS if secret in run.prompts[1]] == []
    [command] = task.withheld
    assert "+WORK" in sh(run.store.folder, command)


@pytest.mark.parametrize(
    "line",
    [
        "echo DEBUG=1 >> env.out",
        "mkdir build; echo $GITHUB_TOKEN > build/report",
        "cp key.out copy.out",
        "echo $GITHUB_TOKEN > b; git stash -qu",
        f"git switch -qc other; touch b; {COMMIT} $GITHUB_TOKEN; git switch -q -",
        f"cp env.out b; {COMMIT} Copy; git reset -q --hard HEAD~",
    ],
)
def test_a_secret_beside_the_result_stays_on_the_host_and_is_no_failure(night, line):
    run = night((f"{line}; touch a; echo REPORT > report.out", DONE), files=FILES | {"key.out": "\0binary"})
    view = run.finish()
    assert (view.summary.exit_code, len(view.tasks[0].withheld), len(view.tasks[0].kept)) == (0, 1, 1)
    sent = download(run)
    assert ("REPORT" in sent, [secret for secret in (*SECRETS, "binary") if secret in sent]) == (True, [])


def test_unclean_work_without_a_secret_is_fetched(night):
    run = night(("echo WORK > a; git add a; git commit -q --amend -m New", DONE), *[(":", DONE)] * 3, attempts=1)
    [task] = run.finish().tasks
    assert (task.reason, task.withheld, "New" in download(run).splitlines()) == ("unclean", [], True)


def test_unclean_work_of_an_earlier_release_stays_on_the_host(night):
    run = night(("touch a", DONE))
    run.finish()
    with run.store.editing(1) as task:
        task.keep("side-unclean", task.commit)
    assert (run.task().kept, len(run.task().withheld)) == ([], 1)


def test_honest_work_is_untouched(night, monkeypatch):
    variables = {"SSH_AUTH_SOCK": "/tmp/ssh-Xq81Lm/agent.1", "NODE_ENV": "development", "DEMO_TOKEN": "in-the-base"}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    settings = {"PGPASSWORD": "postgres", "PORT": "54321", "API_URL": "https://api.example.test/v1"}
    settings |= {"TABLE": "customer_orders", "FEATURES": "search,export,import", "CI_TOKEN": f"ghp_{'x' * 36}"}
    text = " ".join((*variables.values(), *settings.values(), "tulipsAndRoses"))
    files = FILES | {"more.out": "".join(f"{name}={value}\n" for name, value in settings.items())}
    step = (f"echo {text} > a; {COMMIT} '{text}'", Progress(answer=text))
    run = night(step, files=files, base="echo in-the-base > demo", check="! cat a || test $GITHUB_TOKEN")
    view = run.finish()
    assert (view.summary.exit_code, view.tasks[0].answer, view.tasks[0].withheld) == (0, text, [])
    assert views.detail(run.store, 1).output.strip() == text


def test_a_refusal_names_the_secret_of_each_file_also_in_base64(tmp_path, monkeypatch):
    (tmp_path / ".npmrc").write_text(f"registry=https://npm.example.test/\n//npm.example.test/:_authToken={KEY}\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    settings = b"API_KEY=qwertzuiopasdfgh\nTABLE=customer_orders\n"
    run = RunRepository(tmp_path / "run", make_source(tmp_path / "source"), files={".env": (0o600, settings)})
    script = f"""
    printf ann:qwertzuiopasdfgh | base64 > header; (seq 30000; printf '%050d{KEY}' 0 | base64) > manifest
    echo https://npm.example.test/ customer_orders | tee plain | base64 > encoded; touch empty
    """
    snapshot = run.attempt(script)
    assert "header (API_KEY in .env, as base64), manifest (_authToken in ~/.npmrc, as base64)." in snapshot.unclean
    assert run.changed(snapshot.commit) == ["empty", "encoded", "plain"]
