"""The behaviour of a fake Claude Code or Codex: turns, hooks, queued prompts, dialogs and commands.

`fleettrio.testing.agents.harness` connects it to a terminal.
"""

import argparse
import collections
import contextlib
import os
import shlex
import subprocess
import threading
import time
import uuid
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, BinaryIO

from fleettrio.testing.agents.background import KINDS, Background
from fleettrio.testing.agents.composer import Composer
from fleettrio.testing.agents.failures import Failure
from fleettrio.testing.agents.hooks import Answer, Hooks, claude_entries, codex_entries
from fleettrio.testing.agents.records import SessionFile, Transcript
lazy from fleettrio.testing.agents.model import ask

__all__ = ("Agent",)

MAX_CONTINUATIONS = 8
"""How many times Stop hooks may extend a turn in Claude Code.

The real Codex has no limit, but the fake applies this one so that a turn always ends.
"""
MAX_WAKES = 8
"""How many turns background hooks may start in Claude Code between two typed prompts."""
FOLDED_LINES, FOLDED_CHARS = 4, 800
_CONTINUE = (
    "Your claude.ai usage limit has reset. Continue the task you were working on when the limit was reached; "
    "do not repeat work that is already complete."
)
_ASKED = {"tool_name": "Bash", "tool_input": {"command": "rm -r build"}}


class Agent(Composer):
    """An input box with hooks and a scripted model."""

    def __init__(self, options: argparse.Namespace, log: BinaryIO, wake: int) -> None:
        super().__init__(options, log)
        self.is_codex = options.harness == "codex"
        self.session = options.session_id or str(uuid.uuid4())
        self.cwd = os.getcwd()
        self.woken: collections.deque[str] = collections.deque()
        self.ends_at: float | None = None
        self._wake = wake
        self._queued: list[tuple[str, Answer]] = []
        self._prompt_id = str(uuid.uuid4())
        self._stops = self._wakes = 0
        self._restorable = ""
        """The typed prompt of a turn that has no output yet."""
        self.runs_command = False
        self._request = 0
        """Counts the permission requests that were opened and closed, so that a late answer is ignored."""
        self._answers: collections.deque[tuple[int, Answer]] = collections.deque()
        self._end_request_hooks: Callable[[], None] = lambda: None
        self.is_held = False
        self._session_started = self._in_turn = False
        self.last_words = ""
        self._failure: Failure | None = None
        self.resumes_at: float | None = None
        """When Claude Code continues by itself after a usage limit. The real one does so about a minute later."""
        self._responses: collections.deque[tuple[str, str]] = collections.deque()
        """The output of the model at `--model-port`, with the turn that asked for it."""
        self._background = Background(self._wake_up)
        home = Path(os.environ.get("HOME", "/"))
        config = Path(os.environ.get("CLAUDE_CONFIG_DIR") or home / ".claude")
        codex = Path(os.environ.get("CODEX_HOME") or home / ".codex")
        self._projects = (codex / "sessions") if self.is_codex else (config / "projects")
        self._transcript = Transcript(self._projects, self.session, self.cwd, is_codex=self.is_codex)
        self._session_file = None if self.is_codex else SessionFile(config / "sessions", self.cwd)
        user_settings = config / "settings.json"
        settings = [*([str(user_settings)] if user_settings.exists() else []), *options.settings]
        entries = codex_entries(options.config, codex / "hooks.json") if self.is_codex else claude_entries(settings)
        self.hooks = Hooks(
            entries,
            is_codex=self.is_codex,
            times=options.hook_times,
            lost=options.lose,
            note=self.note,
            woken=self._wake_later,
        )

    # Lifecycle

    def begin(self) -> None:
        self._set_status("idle")
        if not self.is_codex:  # Codex does not fire SessionStart until the first prompt.
            self._start_session("startup")
        if self.options.prompt:
            self._submit(" ".join(self.options.prompt))

    def end(self) -> None:
        self._fire("SessionEnd", reason="prompt_input_exit" if not self.is_codex else "other")
        self.hooks.end()
        if self._session_file:
            self._session_file.remove()

    def _start_session(self, source: str) -> None:
        self._session_started = True
        self._add_context("SessionStart", self._fire("SessionStart", source=source))

    def _clear(self) -> None:
        self._fire("SessionEnd", reason="clear")
        self.session = str(uuid.uuid4())
        self._transcript = Transcript(self._projects, self.session, self.cwd, is_codex=self.is_codex)
        self._set_status("idle")
        self._start_session("clear")

    def _set_status(self, status: str) -> None:
        self.mode = {"idle": "idle", "busy": "working", "waiting": "dialog"}[status]
        if self._session_file:
            self._session_file.write(self.session, status)

    # Keyboard input

    def _key(self, key: bytes) -> None:
        if key == b"\x1b[A" and self._queued:
            text, _ = self._queued.pop()
            self.draft = text.encode("utf-8", "surrogateescape")
            self._transcript.queue("popAll")
            self.note("taken-back", text=text)
        elif key == b"\x15":
            self.draft = b""
        else:
            super()._key(key)

    def _enter(self) -> None:
        if self.mode == "dialog":
            self._allow()
        elif self.swallow or not self.draft.strip():
            super()._enter()
        else:
            data, self.draft = self.draft, b""
            self._submit(data.decode("utf-8", "surrogateescape"))

    # Turns

    def _submit(self, text: str) -> None:
        if text == "/quit":
            raise EOFError
        if text == "/clear":
            self._clear()
        elif text == "/stop" and self.is_codex:
            self.note("commands-stopped")
        elif self.mode == "idle":
            self._prompt(text)
        elif self.is_codex:  # Codex runs the hook when it dequeues the prompt.
            self._queued.append((text, Answer()))
            self.note("queued", text=text)
        else:
            answer = self._fire("UserPromptSubmit", prompt=_as_pasted(text))
            self._queued.append((text, answer))
            self._transcript.queue("enqueue")
            self.note("queued", text=text)

    def _prompt(self, text: str, *, is_notice: bool = False) -> None:
        self._prompt_id, self._stops = str(uuid.uuid4()), 0
        if not self._session_started:
            self._start_session("startup")
        self._wakes = self._wakes if is_notice else 0
        self._restorable = text if self.options.restore and not is_notice else ""
        prompt = text if is_notice or self.is_codex else _as_pasted(text)
        self._start_turn(text, self._fire("UserPromptSubmit", prompt=prompt))

    def _start_turn(self, text: str, answer: Answer) -> None:
        if answer.blocks:
            self.note("refused", text=text, why=answer.blocks)
            return
        if self.is_codex:
            self._transcript.event("task_started", turn_id=self._prompt_id)
        self._transcript.user(text)
        self._set_status("busy")
        self._in_turn = True
        self.turns += 1
        self.history.append(f"turn {self.turns}: {len(text)} characters")
        self._add_context("UserPromptSubmit", answer)
        self.note("turn", text=text, prompt_id=self._prompt_id, session=self.session)
        self._work(text)

    def _work(self, text: str) -> None:
        self.last_words = self.options.say or f"turn {self.turns}.{self._stops} is done"
        if self.options.model_port:
            threading.Thread(target=self._ask_model, args=(self._prompt_id,), daemon=True).start()
            return
        if self.options.on_turn:
            self._run_command(text)
        self.ends_at = None if self.options.hold else time.monotonic() + self.options.work

    def _ask_model(self, turn: str) -> None:
        self._responses.append((turn, ask(self.options.model_port, self._transcript.conversation)))
        self._wake_up()

    def _run_command(self, text: str) -> None:
        """Run the `--on-turn` command as the model's shell tool would, and use its output as the agent's."""
        result = subprocess.run(
            shlex.split(self.options.on_turn),
            input=text.encode("utf-8", "surrogateescape"),
            env=self._env(),
            capture_output=True,
            timeout=60,
            check=False,
        )
        output = result.stdout.decode("utf-8", "replace")
        self.note("command", code=result.returncode, out=output, err=result.stderr.decode("utf-8", "replace"))
        self._take_output(output)

    def _take_output(self, output: str) -> None:
        said = "".join(line for line in output.splitlines(keepends=True) if not self._obey(line.strip()))
        self.last_words = self.options.say or said.strip() or self.last_words

    def _obey(self, line: str) -> bool:
        """Carry out a line of the model's output, and return whether it was a directive."""
        directive, _, command = line.partition(" ")
        if failure := Failure.parse(line):
            self._failure = failure
            return True
        if self.is_codex or not directive.startswith("!") or directive[1:] not in KINDS:
            return False
        self._transcript.conversation.append(line)
        work = self._background.start(directive[1:], command, self._env())
        if directive == "!subagent":
            tool, response = "Agent", {"status": "async_launched", "agentId": work}
        else:
            tool, response = "Bash", {"backgroundTaskId": work}
        self._transcript.tool_result(response)
        self._add_context("PostToolUse", self._fire("PostToolUse", tool_name=tool, tool_response=response))
        return True

    def finish(self) -> None:
        """Approve the open dialog, or else end the turn unless a Stop hook extends it."""
        if self.mode == "dialog":
            self._allow()
            return
        if self.mode != "working" or self.is_held:
            return
        self.ends_at = None
        failure, self._failure = self._failure, None
        if failure:
            self._fail(failure)
            return
        self.resumes_at = None
        self._transcript.assistant(self.last_words)
        self.note("said", text=self.last_words)
        active = self._stops > 0
        work = {} if self.is_codex else {"background_tasks": self._background.listed()}
        answer = self._fire("Stop", stop_hook_active=active, last_assistant_message=self.last_words, **work)
        follow_ups = [*answer.blocks, *answer.contexts]
        if follow_ups and self._stops < MAX_CONTINUATIONS:
            self._stops += 1
            self.note("goes-on", by="block" if answer.blocks else "context")
            for text in answer.blocks:
                if self.is_codex:
                    self._transcript.event("item_completed", item={"type": "HookPrompt", "fragments": [{"text": text}]})
                self.note("context", name="Stop", text=text, turn=self.turns)
            self._add_context("Stop", Answer(answer.contexts))
            self._work("\n".join(follow_ups))
            return
        self._end_turn("stopped")

    def _fail(self, failure: Failure) -> None:
        """End the turn with an API error. Codex fires no hook."""
        if self.is_codex:
            error, window = failure.codex_error, {"used_percent": 100.0, "resets_at": failure.resets_at}
            if failure.resets_at:
                self._transcript.event("token_count", rate_limits={"primary": window | {"window_minutes": 300}})
            self._transcript.event("task_complete", turn_id=self._prompt_id, last_agent_message=None, error=error)
        else:
            self._transcript.api_error(failure)
            self._fire("StopFailure", error=failure.claude_code, last_assistant_message=failure.claude_text)
            self.resumes_at = time.monotonic() + failure.resets_at - time.time() + 1 if failure.resets_at else None
        self._end_turn("failed")

    def _allow(self) -> None:
        self._close_request("allowed")

    def _close_request(self, event: str) -> None:
        self._request, self.is_held = self._request + 1, False
        self.note(event)
        self._set_status("busy" if self._in_turn else "idle")

    def use_tool(self) -> None:
        if self.mode == "working":
            self._restorable, self.runs_command = "", True
            tool = {"tool_name": "Bash", "tool_input": {"command": "true"}, "tool_use_id": f"toolu_{uuid.uuid4().hex}"}
            self._add_context("PreToolUse", self._fire("PreToolUse", **tool))
            self._add_context("PostToolUse", self._fire("PostToolUse", **tool, tool_response={"stdout": ""}))

    def ask(self) -> None:
        """Ask for permission, whether or not a turn is running. Codex opens the prompt after its hooks have exited."""
        self._request = request = self._request + 1
        self.is_held = self.is_codex
        self._set_status("busy" if self.is_held else "waiting")

        def done(answer: Answer) -> None:
            self._answers.append((request, answer))
            self._wake_up()

        self._end_request_hooks = self.hooks.ask(self._input("PermissionRequest", _ASKED), self._env(), self.cwd, done)

    def _apply_answers(self) -> None:
        while self._answers:
            request, answer = self._answers.popleft()
            if request == self._request and answer.allow is not None:
                self._close_request("allowed" if answer.allow else "denied")
            elif request == self._request and self.is_held:
                self.is_held = False
                self._set_status("waiting")

    def _interrupt(self) -> None:
        """Interrupt the turn. Codex fires an Interrupt hook, whereas Claude Code fires none."""
        if self.mode == "idle":
            return
        self.ends_at = None
        self._request, self.is_held = self._request + 1, False
        self._end_request_hooks()
        if self.is_codex:
            self._fire("Interrupt")
        if self._restorable and self.mode == "working" and not (self.draft or self._queued):
            self.draft = self._restorable.encode("utf-8", "surrogateescape")
        elif not self.is_codex:
            self._transcript.user("[Request interrupted by user]")
        self._end_turn("interrupted")

    def _end_turn(self, event: str) -> None:
        self._set_status("idle")
        self._in_turn = self.runs_command = False
        self._restorable = ""
        self.note(event)
        if self._queued:
            text, answer = self._queued.pop(0)
            if self.is_codex:
                self._prompt(text)
                return
            self._transcript.queue("dequeue")
            self._prompt_id, self._stops = str(uuid.uuid4()), 0
            self._start_turn(text, answer)

    def wake(self) -> None:
        """Start a turn for ended work or a background hook's output if the agent is idle, leaving any draft."""
        while self._background.notifications and self.mode == "idle":
            self._prompt(self._background.notifications.popleft(), is_notice=True)
        while self.woken and self.mode == "idle" and self._wakes < MAX_WAKES:
            text, self._wakes = self.woken.popleft(), self._wakes + 1
            self._prompt(f"<task-notification>\n{text}\n</task-notification>", is_notice=True)

    def tick(self) -> None:
        self._apply_answers()
        while self._responses:
            turn, output = self._responses.popleft()
            if turn == self._prompt_id and self._in_turn:
                self._take_output(output)
                self.finish()
        if self.resumes_at is not None and time.monotonic() >= self.resumes_at and self.mode == "idle":
            self.resumes_at, message = None, "Usage limit reset — Claude is continuing your task"
            self._fire("Notification", message=message, notification_type="quota_auto_resume_fired")
            self._prompt(_CONTINUE)
        if self.ends_at is not None and time.monotonic() >= self.ends_at and self.mode == "working":
            self.finish()

    # Hooks

    def _wake_later(self, text: str) -> None:
        self.woken.append(text)
        self._wake_up()

    def _wake_up(self) -> None:
        with contextlib.suppress(OSError):
            os.write(self._wake, b"\0")

    def _add_context(self, event: str, answer: Answer) -> None:
        """Pass the hooks' context to the model. It does not appear in the transcript before this point."""
        for text in answer.contexts:
            if self.is_codex:
                self._transcript.response_item(text)
            else:
                self._transcript.context(event, text)
            self.note("context", name=event, text=text, turn=self.turns)

    def _fire(self, event: str, **fields: object) -> Answer:
        return self.hooks.fire(event, self._input(event, fields), self._env(), self.cwd)

    def _input(self, event: str, fields: Mapping[str, object]) -> dict[str, Any]:
        payload: dict[str, Any] = {
            "session_id": self.session,
            "transcript_path": str(self._transcript.path),
            "cwd": self.cwd,
            "hook_event_name": event,
            **fields,
        }
        if self.is_codex:
            payload |= {"model": "gpt-6-codex", "permission_mode": "default"}
            payload |= {} if event in ("SessionStart", "SessionEnd") else {"turn_id": self._prompt_id}
        elif event != "SessionStart":
            payload |= {"prompt_id": self._prompt_id, "permission_mode": "default"}
        return {**payload, **self.options.more}

    def _env(self) -> dict[str, str]:
        if self.is_codex:
            return dict(os.environ)
        claude_env = {"CLAUDECODE": "1", "CLAUDE_PID": str(os.getpid()), "CLAUDE_CODE_SESSION_ID": self.session}
        claude_env["CLAUDE_CODE_SESSION_ATTENDED"] = "1"
        return {**os.environ, **claude_env, "CLAUDE_PROJECT_DIR": self.cwd, "CLAUDE_CODE_ENTRYPOINT": "cli"}


def _as_pasted(text: str) -> str:
    """Wrap a long paste in the tags that Claude Code shows to its hooks and its model."""
    if text.count("\n") + 1 < FOLDED_LINES and len(text) <= FOLDED_CHARS:
        return text
    return f'\n\n<pasted_content id="74d4">\n{text}\n</pasted_content id="74d4">\n'
