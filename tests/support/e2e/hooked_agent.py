"""A fake Claude Code or Codex in a tmux pane, with the hooks that `fleettrio claude` and `fleettrio codex` set up."""

import json
import os
import shlex
import signal
from pathlib import Path
from typing import Any

from fleettrio.core.model.endings import END_DETAILS
from fleettrio.integrations.harnesses.claude import configuration as claude
from fleettrio.integrations.harnesses.codex import configuration as codex
from fleettrio.testing.agents.room import StandIn, TmuxRoom, harness
from fleettrio.testing.hosts import COMMAND, HOOK_PATIENCE, Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, view

_MODEL = """fleettrio() {{ {command} "$@"; }}
body=$(sed -n -e 's/^│ //p' -e 's/^<result>\\(.*\\)<.result>$/\\1/p')
case $body in
{arms}
esac
"""


def wait_unanswered(host: Host, short: str, cause: str) -> None:
    """Wait until the sender sees that the turn ended without a reply. `cause` is a key of `END_DETAILS`."""
    wait_until(f"{short} ends unanswered ({cause})", lambda: END_DETAILS[cause] in view(host, short).sentence)


class HookedAgent(StandIn):
    """A fake agent that runs fleettrio's hooks. It has a private home directory and records its events in a log."""

    __slots__ = ("home", "host", "name", "room")

    room: TmuxRoom
    host: Host
    name: str
    home: Path

    @classmethod
    def start(
        cls,
        room: TmuxRoom,
        host: Host,
        name: str,
        *options: str,
        kind: str = "claude",
        wake_hooks: bool = True,
        attached: bool = True,
        reply: str = "auto",
        role: str = "",
        model: str = "",
    ) -> HookedAgent:
        """Start the agent in a new pane and, unless `attached` is false, attach it as `name`.

        With `wake_hooks=False`, omit the background hooks that wake an idle agent. `model` holds the arms of a
        shell `case` on `$body`: the bodies in the prompt, or a subagent's result. Its output ends the turn.
        """
        home = room.folder / f"{host.name}-{name}"
        home.mkdir()
        log = home / "log.jsonl"
        env = {"HOME": str(home), **{key: host.env[key] for key in ("FLEETTRIO_HOME", "PYTHONPATH", HOOK_PATIENCE)}}
        if model:
            (home / "model").write_text(_MODEL.format(command=shlex.join(COMMAND), arms=model))
            options = (*options, "--on-turn", f"/bin/sh {home / 'model'}")
        argv = harness(kind, log, *_hook_arguments(kind, wake_hooks=wake_hooks), *options)
        pane = room.run(["env", *(f"{key}={value}" for key, value in env.items()), *argv], cwd=home)
        agent = cls(pane, f"{room.socket}:{pane}", log)
        object.__setattr__(agent, "room", room)
        object.__setattr__(agent, "host", host)
        object.__setattr__(agent, "name", name)
        object.__setattr__(agent, "home", home)
        wait_until(f"{name} is on the screen", lambda: "stand-in agent" in room.screen(pane))
        if attached:
            attach(host, name, pane=agent.target, harness=kind, reply=reply, role=role)
        return agent

    def type(self, text: str) -> None:
        self.room.tmux("send-keys", "-t", self.pane, "-l", text)
        self.room.tmux("send-keys", "-t", self.pane, "Enter")

    def draft(self, text: str) -> None:
        """Type `text` into the input box without submitting it."""
        self.room.tmux("send-keys", "-t", self.pane, "-l", text)
        self.wait_screen(text)

    def key(self, name: str) -> None:
        self.room.tmux("send-keys", "-t", self.pane, name)

    def saw(self, text: str) -> list[dict[str, Any]]:
        """Return the context and turn events in which the model saw `text`."""
        shown = [*self.events("context"), *self.events("turn")]
        return [event for event in shown if text in event["text"]]

    def wait_screen(self, text: str) -> None:
        """Wait until `text` is on the screen. The agent repaints after every step, so a single check could miss it."""
        wait_until(f"{text!r} is on the screen of {self.name}", lambda: text in self.room.screen(self.pane))

    def wait_contexts(self, event: str) -> list[dict[str, Any]]:
        """Wait until a hook has added context at `event`, and return those context events."""

        def shown() -> list[dict[str, Any]]:
            return [context for context in self.events("context") if context["name"] == event]

        return wait_until(f"{self.name} receives context at {event}", shown)

    def wait_saw(self, text: str) -> list[dict[str, Any]]:
        """Wait until the model has seen `text`, and return the events that contain it."""
        return wait_until(f"{self.name} saw {text!r}", lambda: self.saw(text))

    def wait_turns(self, count: int) -> None:
        wait_until(f"{self.name} took {count} turns", lambda: len(self.turns()) >= count)

    def hooks(self, name: str) -> list[dict[str, Any]]:
        return [event for event in self.events("hook") if event["name"] == name]

    def status(self) -> str:
        found = self.host.agent(f"{self.name}@{self.host.name}")
        return found.status if found else ""

    def wait_status(self, status: str) -> None:
        wait_until(f"{self.name} is {status}", lambda: self.status() == status)

    def end(self) -> None:
        os.kill(self.pid, signal.SIGKILL)


def _hook_arguments(kind: str, *, wake_hooks: bool) -> list[str]:
    if kind == "codex":
        return [argument for override in codex.overrides() for argument in ("-c", override)]
    settings = claude.settings()
    if not wake_hooks:
        for groups in settings["hooks"].values():
            for group in groups:
                group["hooks"] = [hook for hook in group["hooks"] if not hook.get("asyncRewake")]
    return ["--settings", json.dumps(settings)]
