"""The default demo: a plan that becomes a merged branch, and then the message bus underneath."""

import hashlib
import shlex
import shutil
import subprocess
from pathlib import Path

from fleettrio.demo import shop, worker
from fleettrio.demo.hosts import CommandFailed, Host
from fleettrio.demo.lead import Lead, StoryFailed
from fleettrio.demo.narrate import Narrator
from fleettrio.demo.repository import Repository
from fleettrio.demo.stage import WORKER, Stage
from fleettrio.demo.stories.common import REPLY_TIMEOUT_S, TURN_TIMEOUT_S, Story, expect_equal
from fleettrio.demo.stories.delegation import beta_killed
from fleettrio.errors import FAILED
from fleettrio.schema.runs import ListRuns, RunView, ShowRun
from fleettrio.testing.hosts import unconfined_options

_COMBINED = "run/plan/all"


def planned(lead: Lead) -> None:
    """Run: a plan goes to agents on beta, and comes back as one checked branch"""
    stage = lead.stage
    narrator = stage.narrator
    stage.beta.call("status")  # `run` would wait for minutes for a host that is meant to be offline
    project = shop.create_shop(stage.folder / "shop")
    folder = project.folder
    narrator.say("alpha$ cat plan.md")
    _quote(narrator, shop.PLAN)
    stage.worker.hold()  # so that all the work happens without alpha
    options = ("--on", "beta", "--with", "author:2", "--verify", "qa", "--check", shop.CHECK)
    _show_command(stage, "run", "plan.md", *options, *unconfined_options(), cwd=folder)
    stage.alpha.stop()
    stage.worker.release()
    run = narrator.until("beta to finish the run", lambda: _finished_run(stage.beta), TURN_TIMEOUT_S)
    narrator.passed("beta did all the work while alpha's daemon was stopped, as if the laptop were closed")
    stage.alpha.start()
    _show_command(stage, "review", cwd=folder, code=FAILED)
    outcomes = [(task.state, task.answer) for task in run.tasks]
    expect_equal("outcomes", outcomes, [(state, shop.ANSWER) for state in (*["passed"] * 3, "check-failed")])
    expect_equal("verdicts", [task.verified for task in run.tasks], ["done", "repaired", "done", None])
    narrator.passed(f'agents said "{shop.ANSWER}", but qa found a gap in task 2 and the check a bug in 4')
    _merge(project, run.summary.base, narrator)


def replied(lead: Lead) -> None:
    """Message: on the bus underneath, you or an agent can send any agent a task"""
    stage = lead.stage
    body = b"Prove that you have read this."
    output = _show_command(stage, "send", WORKER, body.decode(), "--wait")
    read = stage.worker.events("read")
    expect_equal("tasks in the worker's log", [each["sha256"] for each in read], [hashlib.sha256(body).hexdigest()])
    if worker.ANSWER.format(**read[0]) not in output:
        raise StoryFailed("the reply does not match the worker's log")


TOUR: tuple[Story, ...] = (planned, replied, beta_killed)


def print_next_steps(narrator: Narrator) -> None:
    install = "" if shutil.which("fleettrio") else "install fleettrio (`uv tool install .`), and "
    narrator.title(f"For real agents, {install}run this in your project, and later `fleettrio review`:")
    narrator.say("fleettrio run plan.md --check 'make test'   # after `fleettrio connect box`, add --on box")


def _finished_run(host: Host) -> RunView | None:
    with host.client() as client:
        (run,) = client.call("run.list", ListRuns()).runs
        return client.call("run.show", ShowRun(host.name, run.id)) if run.state == "finished" else None


def _merge(project: Repository, base: str, narrator: Narrator) -> None:
    """Merge the combined branch, and verify the result without fleettrio."""
    narrator.say(f"alpha$ git merge {_COMBINED}")
    project.git("merge", _COMBINED)
    added = [f"{prefix}{name}.sh" for prefix in ("", "test_") for name in ("discount", "tax", "receipt")]
    expect_equal("merged files", project.git("diff", "--name-only", base).split(), sorted([*added, "test_books.sh"]))
    check = subprocess.run(shlex.split(shop.CHECK), cwd=project.folder, capture_output=True, check=False)
    expect_equal("exit code of the check after the merge", check.returncode, 0)
    books = subprocess.run(["sh", "-c", shop.TAX_ON_BOOKS], cwd=project.folder, capture_output=True, check=False)
    expect_equal("price of books after the merge", books.stdout, b"50\n")
    narrator.passed("main has tasks 1 to 3 without the bug, does not tax books, and passes the check")


def _show_command(stage: Stage, *arguments: str, cwd: Path | None = None, code: int = 0) -> str:
    """Print a command, run it on alpha, and print and return its output. It must exit with `code`."""
    stage.narrator.say(f"alpha$ fleettrio {shlex.join(arguments)}")
    with stage.narrator.progress("waiting for beta"):
        result = stage.alpha.cli(*arguments, cwd=cwd, env={"COLUMNS": "95"}, limit_s=REPLY_TIMEOUT_S)
    _quote(stage.narrator, result.text)
    if result.code != code:
        raise CommandFailed(f"{result.command}: exit {result.code}\n{result.err}")
    return result.text


def _quote(narrator: Narrator, text: str) -> None:
    for line in filter(None, text.splitlines()):
        narrator.say(f"│ {line}")
