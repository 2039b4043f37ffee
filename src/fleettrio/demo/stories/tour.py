"""The default demo: four short stories for someone who has not used fleettrio yet."""

from __future__ import annotations

import hashlib
import shlex
import shutil
import subprocess
from pathlib import Path

from fleettrio.demo import shop, worker
from fleettrio.demo.hosts import CommandFailed
from fleettrio.demo.lead import Lead, StoryFailed
from fleettrio.demo.narrate import Narrator
from fleettrio.demo.stage import WORKER, Stage
from fleettrio.demo.stories.asking import asked
from fleettrio.demo.stories.common import REPLY_TIMEOUT_S, Story, expect_equal
from fleettrio.demo.stories.delegation import beta_killed
from fleettrio.errors import FAILED

__all__ = ("TOUR", "print_next_steps")


def replied(lead: Lead) -> None:
    """Task: you send a task from alpha, and the agent on beta replies"""
    stage = lead.stage
    body = b"Prove that you have read this."
    output = _show_command(stage, "send", WORKER, body.decode(), "--wait")
    read = stage.worker.events("read")
    expect_equal("tasks in the worker's log", [each["sha256"] for each in read], [hashlib.sha256(body).hexdigest()])
    if worker.ANSWER.format(**read[0]) not in output:
        raise StoryFailed("the reply does not match the worker's log")


def reviewed(lead: Lead) -> None:
    """Run: a list of tasks goes to beta, and comes back as checked git branches"""
    stage = lead.stage
    stage.beta.call("status")  # `run` would wait for minutes for a host that is meant to be offline
    project = shop.create_shop(stage.folder / "shop")
    folder = project.folder
    _show_command(stage, "run", "tasks.md", "--on", "beta", "--with", "scripted:2", "--check", shop.CHECK, cwd=folder)
    _show_command(stage, "review", "--wait", cwd=folder, code=FAILED)
    result = stage.alpha.cli("review", "--json", cwd=folder)
    if not result.out:
        raise StoryFailed(f"{result.command}: {result.err}")
    report = result.json()
    outcomes = [(task["state"], task["answer"]) for task in report.get("tasks", ())]
    expect_equal("outcomes", outcomes, [(state, shop.ANSWER) for state in ("passed", "passed", "check-failed")])
    stage.narrator.passed(f'the agent answered task 3 with "{shop.ANSWER}", but the check caught its bug')
    project.git("merge", "run/tasks/all")
    expect_equal("merged files", project.git("diff", "--name-only", report["base"]).split(), ["discount.sh", "tax.sh"])
    check = subprocess.run(shlex.split(shop.CHECK), cwd=folder, capture_output=True, check=False)
    expect_equal("exit code of the check after the merge", check.returncode, 0)
    stage.narrator.passed("after `git merge run/tasks/all`, main has tasks 1 and 2, and passes the check")


TOUR: tuple[Story, ...] = (replied, asked, beta_killed, reviewed)


def print_next_steps(narrator: Narrator) -> None:
    install = "" if shutil.which("fleettrio") else "install fleettrio (`uv tool install .`), and "
    narrator.title(f"For real agents, {install}run these in your project:")
    narrator.say("fleettrio codex --name reviewer              # in one terminal")
    narrator.say('fleettrio claude --name author               # in another; say "Have reviewer check my changes"')
    narrator.say("fleettrio run tasks.md --check 'make test'   # after `fleettrio connect box`, add --on box")
    narrator.say("fleettrio review")


def _show_command(stage: Stage, *arguments: str, cwd: Path | None = None, code: int = 0) -> str:
    """Print a command, run it on alpha, and print and return its output. It must exit with `code`."""
    stage.narrator.say(f"alpha$ fleettrio {shlex.join(arguments)}")
    with stage.narrator.progress("waiting for beta"):
        result = stage.alpha.cli(*arguments, cwd=cwd, env={"COLUMNS": "95"}, limit_s=REPLY_TIMEOUT_S)
    for line in filter(None, result.text.splitlines()):
        stage.narrator.say(f"│ {line}")
    if result.code != code:
        raise CommandFailed(f"{result.command}: exit {result.code}\n{result.err}")
    return result.text
