"""A fake Claude Code or Codex: `python -m fleettrio.testing.agents.harness claude --log FILE [options]`.

It has an input box, hooks, a session file and a transcript. It honours the real programs' `--settings`, `--session-id`,
`--resume`, `resume` and `-c` and ignores the rest. A turn lasts `--work` seconds or, with `--hold`, until SIGUSR2.

SIGUSR1 opens a permission prompt, SIGUSR2 approves the prompt or ends the turn, and SIGVTALRM calls a tool. `/clear`,
`/quit` and Codex's `/stop` are commands, Escape interrupts, and Up moves a queued prompt back into the input box.

The output of `--on-turn` or of the model at `--model-port` is the turn's final message, except for these lines: `!fail`
ends the turn with an API error (see `failures`), and in Claude Code `!subagent COMMAND` and `!shell COMMAND` start
background work, whose end starts a turn.

The log has the events of `fleettrio.testing.agents.composer`, plus:

- `hook`: the output of a hook.
- `dropped`: hook output that the real harness would reject.
- `context`: text passed to the model, with the hook event's name and the turn number.
- `allowed`, `denied`: a permission request was answered, at the prompt or by a hook.
- `goes-on`: a Stop hook extended the turn.
- `said`: the final output of a turn.
- `stopped`, `interrupted`, `failed`: the turn ended.
- `commands-stopped`: `/stop` was submitted.
- `refused`: a hook blocked a prompt.
- `taken-back`: a queued prompt was moved back into the input box.
"""

import argparse
import contextlib
import os
import select
import shlex
import signal
import sys
import termios
import time
import tty
from collections.abc import Callable
from typing import Any

from fleettrio.testing.agents.agent import Agent
from fleettrio.testing.agents.composer import ESCAPE_S
from fleettrio.testing.agents.screens import paint, screen

__all__ = ("main",)

USE_TOOL = signal.SIGVTALRM


def run(agent: Agent, wake: int) -> None:
    """Run until the end of input, `/quit` or Ctrl-D."""
    agent.begin()
    while True:
        paint(*screen(agent))
        is_working = agent.mode == "working" and not agent.is_held
        due = agent.ends_at if is_working else agent.resumes_at if agent.mode == "idle" else None
        timeouts = [] if due is None else [due - time.monotonic()]
        timeouts += [ESCAPE_S] if agent.may_be_escape else []
        ready, _, _ = select.select([0, wake], [], [], max(0.0, min(timeouts)) if timeouts else None)
        if wake in ready:
            for number in os.read(wake, 64):
                if action := _ACTIONS.get(number):
                    action(agent)
        if 0 in ready:
            data = os.read(0, 65_536)
            if not data or data == b"\x04":
                return
            agent.feed(data)
        elif agent.may_be_escape:
            agent.lone_escape()
        agent.tick()
        agent.wake()


_ACTIONS: dict[int, Callable[[Agent], None]] = {
    signal.SIGUSR1: Agent.ask,
    signal.SIGUSR2: Agent.finish,
    USE_TOOL: Agent.use_tool,
}


def _options() -> argparse.Namespace:
    # Test options may also come from the environment, for tests in which fleettrio builds the command line.
    parser = argparse.ArgumentParser(description="Run a fake Claude Code or Codex with hooks.", allow_abbrev=False)
    parser.add_argument("harness", choices=("claude", "codex"))
    parser.add_argument("--log", default=os.environ.get("STANDIN_LOG", os.devnull), help="event log file")
    parser.add_argument("--work", type=float, default=0.1, help="duration of a turn in seconds")
    parser.add_argument("--hold", action="store_true", help="keep each turn running until SIGUSR2")
    parser.add_argument("--restore", action="store_true", help="put an interrupted prompt back, as Claude Code does")
    parser.add_argument("--say", default="", help="final output of every turn")
    parser.add_argument("--on-turn", default="", help="command to run in each turn, with the prompt on stdin")
    parser.add_argument("--model-port", type=int, default=0, help="port of a model that gets the whole conversation")
    parser.add_argument("--draft", default="", help="initial contents of the input box")
    parser.add_argument("--swallow", type=int, default=0, help="number of Enter presses that do not submit")
    parser.add_argument("--hook-times", type=int, default=1, help="run each hook this many times")
    parser.add_argument("--lose", default="", metavar="EVENT", help="discard the output of this event's hooks")
    parser.add_argument("--more", type=_json, default={}, help="JSON object of extra fields for every hook's input")
    parser.add_argument("--settings", action="append", default=[])
    parser.add_argument("--session-id", "--resume", default="")
    parser.add_argument("-c", "--config", action="append", default=[])
    arguments = [*sys.argv[1:2], *shlex.split(os.environ.get("STANDIN_OPTIONS", "")), *sys.argv[2:]]
    options, others = parser.parse_known_args(arguments)
    if "resume" in others[:-1]:
        options.session_id = others[others.index("resume") + 1]
    options.prompt = []
    options.paste, options.mode, options.swallow_as = True, "idle", "nothing"
    options.dialog_on_paste = False
    return options


def _json(text: str) -> Any:
    import json  # only needed for --more

    return json.loads(text)


def main() -> None:
    options = _options()
    wake, wake_in = os.pipe()
    os.set_blocking(wake_in, False)
    signal.set_wakeup_fd(wake_in)
    for number in _ACTIONS:
        signal.signal(number, lambda *_: None)
    before = termios.tcgetattr(0)
    tty.setraw(0, termios.TCSANOW)
    try:
        sys.stdout.write("\x1b[?2004h")
        with open(options.log, "ab") as log:
            agent = Agent(options, log, wake_in)
            agent.note("begun", pid=os.getpid(), session=agent.session)
            with contextlib.suppress(EOFError):
                run(agent, wake)
            agent.end()
            agent.note("ended", turns=agent.turns)
    finally:
        sys.stdout.write("\x1b[?2004l\x1b]2;\x07\r\n")
        sys.stdout.flush()
        termios.tcsetattr(0, termios.TCSANOW, before)


if __name__ == "__main__":
    main()
