"""The story of a batch that finishes although its workers break."""

import contextlib
import json
import os
import shlex
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from fleettrio.demo.hosts import Host
from fleettrio.demo.lead import Lead
from fleettrio.demo.stage import Stage
from fleettrio.demo.stories.common import SYNC_TIMEOUT_S, TURN_TIMEOUT_S, expect_equal
from fleettrio.schema import Unavailable
from fleettrio.testing.agents import acp
from fleettrio.testing.agents.failures import LOGIN, USAGE_LIMIT
from fleettrio.testing.agents.model import Model, answer_to, task_text

_NUMBERS = range(1, 10)
_RESET_S = 3
_ROLE = "night"


def overnight(lead: Lead) -> None:
    """Overnight: a batch finishes through a usage limit, a lost login and a killed worker"""
    stage, narrator = lead.stage, lead.stage.narrator
    stage.beta.call("status")  # `fleettrio acp` would start a daemon that is meant to be offline
    file = stage.folder / "tasks.txt"
    file.write_text("".join(f"{task_text(number)}\n" for number in _NUMBERS), "utf-8")
    command = ["send", f"role:{_ROLE}", "--any", "--each", file.name, "--key", "squares", "--attempts", "3"]
    with (
        ThreadPoolExecutor(max_workers=1) as pool,
        _worker(stage, stage.beta, "ada") as limited,
        _worker(stage, stage.beta, "bob") as logged_out,
        _worker(stage, stage.alpha, "cy") as killed,
    ):
        models = (limited, logged_out, killed)
        narrator.say(f"fleettrio {shlex.join(command)}, with {len(_NUMBERS)} lines such as `{task_text(7)}`")
        batch = pool.submit(stage.alpha.call, *command, "--timeout", f"{TURN_TIMEOUT_S:g}", cwd=stage.folder)
        narrator.until("each worker to begin a task", lambda: all(model.is_held for model in models), TURN_TIMEOUT_S)
        limited.fail(USAGE_LIMIT, _RESET_S)
        logged_out.fail(LOGIN)
        for address, reason in (("ada@beta", USAGE_LIMIT), ("bob@beta", LOGIN)):
            outage = narrator.until(f"{address} to fail", partial(_outage, stage.alpha, address), SYNC_TIMEOUT_S)
            expect_equal(f"why {address} is unavailable", outage.reason, reason)
            narrator.say(f"{address} is unavailable ({reason})")
        os.kill(int((_folder(stage, "cy") / acp.PID_FILE).read_text("utf-8")), signal.SIGKILL)
        killed.abandon()
        narrator.say("killed the program of cy@alpha (SIGKILL) in the middle of its task")
        limited.recover()
        for model in models:
            model.allow()
        with narrator.progress("waiting for the batch"):
            replies = {each["line"]: each["replies"][0] for each in map(json.loads, batch.result().out.splitlines())}
    answered = [number for number, reply in sorted(replies.items()) if reply["text"].startswith(answer_to(number))]
    expect_equal("correct answers", answered, list(_NUMBERS))
    expect_equal("finished tasks", sorted(task.number for model in models for task in model.finished), answered)
    shares = Counter(reply["from"] for reply in replies.values())
    summary = ", ".join(f"{count} by {address}" for address, count in sorted(shares.items()))
    narrator.passed(f"every task was finished once and answered correctly, with nobody's help: {summary}")


@contextlib.contextmanager
def _worker(stage: Stage, host: Host, name: str) -> Iterator[Model]:
    """Run an ACP agent, and yield its model, which finishes no task until it is allowed to."""
    model, folder = Model(), _folder(stage, name)
    model.allow(0)
    folder.mkdir()
    with model.serving() as port:
        program = (sys.executable, "-P", "-m", acp.__name__, str(port))
        try:
            host.call("acp", "--name", name, "--role", _ROLE, "--no-wait", "--", *program, cwd=folder)
            stage.narrator.until(f"{name} to join", partial(stage.alpha.agent, f"{name}@{host.name}"), SYNC_TIMEOUT_S)
            yield model
        finally:
            host.cli("detach", name, "--forget")


def _folder(stage: Stage, name: str) -> Path:
    return stage.folder / f"work-{name}"


def _outage(host: Host, address: str) -> Unavailable | None:
    agent = host.agent(address)
    return agent.unavailable if agent else None
