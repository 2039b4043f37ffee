"""Install Claude Code's hook as `fleettrio setup` does, and run it as an agent whose events can be verified."""

import itertools
import json
import shlex
from collections.abc import Callable, Mapping
from pathlib import Path

from fleettrio._util.dotfiles import read_dotfile, write_dotfile
from fleettrio.errors import FleetTrioError
from fleettrio.integrations.harnesses.programs import Style, hook_command, launchers
from fleettrio.schema import Attach
from fleettrio.testing.hosts import HOOK_PATIENCE, Host

HOOK = tuple(shlex.split(hook_command("claude", Style.PORTABLE)))
"""The command line in Claude Code's settings."""
_AGENT = "runs-hook"
_EVENTS = (("UserPromptSubmit", "working"), ("Stop", "idle"))
"""The events of a turn, and the agent's state after each."""


class EventLost(FleetTrioError):
    """The daemon did not apply an event. The hook exits 0 even then."""


class InstalledHook:
    """An agent of `host` whose home folder, `home`, has the launchers."""

    def __init__(self, host: Host, home: Path) -> None:
        for path, content in launchers("claude", home).items():
            write_dotfile(read_dotfile(path), content)
        with host.client() as operator:
            token = operator.call("attach", Attach(name=_AGENT, harness="claude")).token
        self.env = {**host.env, "HOME": str(home), "FLEETTRIO_TOKEN": token, HOOK_PATIENCE: "60"}
        self._host = host
        self._events = ((turn, *event) for turn in itertools.count() for event in _EVENTS)

    def report[T](self, run: Callable[[Mapping[str, str], bytes], T]) -> T:
        """Call `run` with the environment and the next event, and return its result. Raises `EventLost`."""
        turn, name, state = next(self._events)
        event = {"hook_event_name": name, "prompt": "hello", "session_id": "s", "prompt_id": str(turn)}
        result = run(self.env, json.dumps(event).encode())
        agent = self._host.agent(f"{_AGENT}@{self._host.name}")
        if agent is None or agent.status != state:
            raise EventLost(f"the daemon did not apply the hook's {name} event")
        return result
