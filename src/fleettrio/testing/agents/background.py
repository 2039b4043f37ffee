"""A fake Claude Code's subagents and background commands, as its hooks report them in 2.1.358."""

import collections
import subprocess
import threading
from collections.abc import Callable, Mapping
lazy import secrets

__all__ = ("KINDS", "Background")

KINDS = ("subagent", "shell")


class Background:
    """Runs each piece of work as a shell command. `wake` is called from a thread when one ends."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._running: dict[str, dict[str, str]] = {}
        self.notifications: collections.deque[str] = collections.deque()
        """The prompts of the turns that report ended work."""

    def start(self, kind: str, command: str, env: Mapping[str, str]) -> str:
        """Start the work and return its id. A subagent's result is the command's output."""
        work = f"a{secrets.token_hex(8)}" if kind == "subagent" else f"b{secrets.token_hex(4)}"
        details = {"agent_type": "general-purpose"} if kind == "subagent" else {"command": command}
        self._running[work] = {"id": work, "type": kind, "status": "running", "description": "work", **details}
        threading.Thread(target=self._run, args=(work, kind, command, dict(env)), daemon=True).start()
        return work

    def listed(self) -> list[dict[str, str]]:
        """Return the `background_tasks` of a Stop hook."""
        return list(self._running.values())

    def _run(self, work: str, kind: str, command: str, env: dict[str, str]) -> None:
        done = subprocess.run(
            ["/bin/sh", "-c", command], env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )
        if kind == "subagent":
            summary = f'<summary>Agent "work" finished</summary>\n<result>{done.stdout.strip()}</result>'
        else:
            summary = f'<summary>Background command "work" completed (exit code {done.returncode})</summary>'
        fields = f"<task-id>{work}</task-id>\n<status>completed</status>\n{summary}"
        self.notifications.append(f"<task-notification>\n{fields}\n</task-notification>")
        del self._running[work]
        self._wake()
