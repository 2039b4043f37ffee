"""Run a fake agent's hooks as a real harness does: through `/bin/sh -c`, in a new session, with JSON in and out.

Hook output is interpreted by the rules of each harness. Claude Code accepts plain text as context for some events and
tolerates unknown keys. Codex silently discards the whole output if it has an unknown key.
"""

import contextlib
import dataclasses
import json
import os
import signal
import subprocess
import threading
import time
import tomllib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

__all__ = ("Answer", "Hooks", "claude_entries", "codex_entries")

CONTEXT_LIMIT = 10_000
"""Maximum context length in characters. A harness writes longer text to a file and shows the model only the start."""
_PREVIEW = 2000
_PLAIN_IS_CONTEXT = ("UserPromptSubmit", "SessionStart")
_UNIVERSAL = {"continue", "stopReason", "suppressOutput", "systemMessage"}
_SPECIFIC = {"hookEventName", "additionalContext"}
_DECISION = {"hookEventName", "decision"}
_CODEX_KEYS = {
    "UserPromptSubmit": {"decision", "reason", "hookSpecificOutput"},
    "PreToolUse": {"decision", "reason", "hookSpecificOutput"},
    "PostToolUse": {"decision", "reason", "hookSpecificOutput"},
    "SessionStart": {"hookSpecificOutput"},
    "PermissionRequest": {"hookSpecificOutput"},
    "Stop": {"decision", "reason"},
}


@dataclasses.dataclass(slots=True)
class Answer:
    """The combined output of all hooks for one event."""

    contexts: list[str] = dataclasses.field(default_factory=list)
    blocks: list[str] = dataclasses.field(default_factory=list)
    """The reasons given for blocking a prompt or extending a turn."""
    allow: bool | None = None
    """The decision on a permission request."""


Entry = dict[str, Any]


def claude_entries(settings: list[str]) -> dict[str, list[Entry]]:
    """Return the hooks by event, from files or JSON strings that have a `hooks` key."""
    found: dict[str, list[Entry]] = {}
    for setting in settings:
        text = setting if setting.lstrip().startswith("{") else Path(setting).read_text("utf-8")
        _add(found, json.loads(text).get("hooks", {}))
    return found


def codex_entries(overrides: list[str], file: Path) -> dict[str, list[Entry]]:
    """Return the hooks by event, from `hooks.json` and from `-c key=value` overrides with TOML values."""
    found: dict[str, list[Entry]] = {}
    if file.exists():
        _add(found, json.loads(file.read_text("utf-8")).get("hooks", {}))
    for override in overrides:
        key, _, value = override.partition("=")
        if key.strip() == "hooks" or key.strip().startswith("hooks."):
            _add(found, tomllib.loads(f"{key} = {value}")["hooks"])
    return found


def _add(found: dict[str, list[Entry]], hooks: Mapping[str, Any]) -> None:
    for event, groups in hooks.items():
        if isinstance(groups, list):
            entries = [entry for group in groups for entry in group["hooks"] if entry.get("type") == "command"]
            known = found.setdefault(event, [])
            known += [entry for entry in entries if entry not in known]  # identical hooks run once


class Hooks:
    """Runs the configured hooks of one fake agent.

    `note(event, **fields)` writes to the log. `woken` is called from a thread with the output of a background hook.
    Each hook runs `times` times. The output of hooks for the event `lost` is discarded, as if they had timed out.
    """

    def __init__(
        self,
        entries: dict[str, list[Entry]],
        *,
        is_codex: bool,
        times: int,
        lost: str,
        note: Callable[..., None],
        woken: Callable[[str], None],
    ) -> None:
        self.entries = entries
        self._is_codex = is_codex
        self._times = times
        self._lost = lost
        self._note = note
        self._woken = woken
        self._background: list[subprocess.Popen[bytes]] = []

    def fire(self, event: str, given: Mapping[str, Any], env: Mapping[str, str], cwd: str) -> Answer:
        """Run the hooks for `event` and wait for them, except for `asyncRewake` hooks, which run in the background."""
        answer = Answer()
        stdin = json.dumps(given).encode()
        for entry in self.entries.get(event, ()):
            for _ in range(self._times):
                if entry.get("asyncRewake"):
                    self._run_in_background(entry, stdin, env, cwd)
                else:
                    self._interpret(event, *self._run(event, entry, stdin, _start(entry, env, cwd)), answer)
        return answer

    def ask(
        self, given: Mapping[str, Any], env: Mapping[str, str], cwd: str, done: Callable[[Answer], None]
    ) -> Callable[[], None]:
        """Start the PermissionRequest hooks, and call `done` from a thread. Return a function that kills them."""
        event, answer = "PermissionRequest", Answer()
        entries = [entry for entry in self.entries.get(event, ()) for _ in range(self._times)]
        processes = [_start(entry, env, cwd) for entry in entries]
        self._background += processes

        def run(entry: Entry, process: subprocess.Popen[bytes]) -> None:
            self._interpret(event, *self._run(event, entry, json.dumps(given).encode(), process), answer)

        def run_all() -> None:
            threads = [threading.Thread(target=run, args=hook) for hook in zip(entries, processes, strict=True)]
            for step in (threading.Thread.start, threading.Thread.join):
                for thread in threads:
                    step(thread)
            done(answer)

        def kill() -> None:
            for process in processes:
                _kill(process)

        threading.Thread(target=run_all, daemon=True).start()
        return kill

    def end(self) -> None:
        """Kill all background hooks."""
        for process in self._background:
            _kill(process)

    def _run(self, event: str, entry: Entry, stdin: bytes, process: subprocess.Popen[bytes]) -> tuple[int, str, str]:
        started = time.monotonic()
        try:
            out, err = process.communicate(stdin, float(entry.get("timeout", 60)))
            code = process.returncode
        except subprocess.TimeoutExpired:
            _kill(process)
            process.communicate()
            code, out, err = -1, b"", b""  # The output is lost and the turn continues.
        texts = [data.decode("utf-8", "replace") for data in (out, err)]
        elapsed_ms = round((time.monotonic() - started) * 1000)
        self._note("hook", name=event, code=code, out=texts[0], err=texts[1], ms=elapsed_ms)
        return (code, texts[0], texts[1]) if event != self._lost else (-1, "", "")

    def _run_in_background(self, entry: Entry, stdin: bytes, env: Mapping[str, str], cwd: str) -> None:
        process = _start(entry, env, cwd)
        self._background = [hook for hook in self._background if hook.poll() is None] + [process]

        def wait() -> None:
            try:
                _, err = process.communicate(stdin, float(entry.get("timeout", 600)))
            except subprocess.TimeoutExpired:
                _kill(process)
                process.communicate()
                return
            if process.returncode == 2:
                self._woken(err.decode("utf-8", "replace"))

        threading.Thread(target=wait, daemon=True).start()

    def _interpret(self, event: str, code: int, out: str, err: str, answer: Answer) -> None:
        if code == 2:
            answer.blocks.append(err)
            return
        if code != 0 or not out.strip():
            return
        if not out.lstrip().startswith("{"):
            if event in _PLAIN_IS_CONTEXT:
                answer.contexts.append(_truncate(out))
            return
        output = self._parse_output(event, out)
        if output.get("decision") == "block" and output.get("reason"):
            answer.blocks.append(str(output["reason"]))
        specific = output.get("hookSpecificOutput")
        if isinstance(specific, dict) and specific.get("hookEventName") == event:
            answer.contexts += [_truncate(text) for text in _texts(specific.get("additionalContext"))]
            if "decision" in specific:
                answer.allow = specific["decision"]["behavior"] == "allow"

    def _parse_output(self, event: str, out: str) -> dict[str, Any]:
        """Parse a hook's JSON output. Return an empty dict if the real harness would reject it."""
        try:
            output = json.loads(out)
        except ValueError:
            output = None
        if not isinstance(output, dict):
            self._note("dropped", name=event, out=out)
            return {}
        if self._is_codex and not _codex_accepts(event, output):
            self._note("dropped", name=event, out=out)
            return {}
        return output


def _codex_accepts(event: str, output: dict[str, Any]) -> bool:
    if not set(output) <= _UNIVERSAL | _CODEX_KEYS.get(event, set()):
        return False
    specific = output.get("hookSpecificOutput", {})
    return isinstance(specific, dict) and set(specific) <= (_DECISION if event == "PermissionRequest" else _SPECIFIC)


def _texts(context: object) -> Iterator[str]:
    if isinstance(context, str) and context:
        yield context


def _truncate(text: str) -> str:
    return text if len(text) <= CONTEXT_LIMIT else f"<persisted-output>\n{text[:_PREVIEW]}"


def _start(entry: Entry, env: Mapping[str, str], cwd: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        ["/bin/sh", "-c", entry["command"]],
        env=dict(env),
        cwd=cwd,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    )


def _kill(process: subprocess.Popen[bytes]) -> None:
    """Kill a hook's whole process group."""
    if process.poll() is None:
        with contextlib.suppress(ProcessLookupError):  # Its waiting thread has already reaped it.
            os.killpg(process.pid, signal.SIGKILL)
