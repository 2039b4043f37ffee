"""A fake herdr server that listens on a real socket and hosts in-process fake agents.

It enforces these rules of herdr:

- Each connection serves one request, whose line is at most 1 MiB long.
- `agent.prompt` sends the text unchanged as a bracketed paste, followed by Enter.
- A prompt to a blocked agent fails with `agent_blocked`, unless `is_old` is set.
- A prompt that has no effect fails with `agent_prompt_stalled`.
- After a turn, an agent's status is `done` until a user views it.
- Moving a pane changes its id, and a request waiting for its agent fails with `agent_not_running`.

From herdr's source: an agent target is a current pane id or an agent name, never a terminal id
(`resolve_agent_target`); a prompt during start-up is `agent_not_ready`; `pane.process_info` reports no tty. Closing a
group's parent closes the whole group (`close_selected_workspace`), and `pane.close` refuses that only while
`confirm_close` is set. A pane whose shell exits closes no other workspace (`handle_pane_died`). A shell whose directory
is missing starts in the home directory (portable-pty's `CommandBuilder`). A read of recent text that is
longer than a full-screen agent's pane fails unless the agent is idle (`agent_read_not_idle_error`), and otherwise turns
its mouse wheel (`alt_screen_read_spec`).
"""

import argparse
import io
import json
import os
import re
import shutil
import socketserver
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from fleettrio.testing.agents.composer import PASTE_BEGIN, PASTE_END, Composer

__all__ = ("HerdrAgentStandIn", "HerdrServer")

MAX_LINE_BYTES = 1024 * 1024
EFFECT_S = 0.4
"""How long to wait for a prompt to have an effect. The real herdr waits 5 s."""
RULE = "─" * 40
ROWS = 24
"""The height of a pane. Every fake agent uses the alternate screen and mouse reports."""
WHEEL_UP, WHEEL_DOWN = b"\x1b[<64;40;12M", b"\x1b[<65;40;12M"

Params = dict[str, Any]


class Refused(Exception):
    """An error response with one of herdr's error codes."""

    def __init__(self, code: str, message: str = "") -> None:
        super().__init__(message or code)
        self.code = code


class HerdrAgentStandIn:
    """A fake agent in one of the server's panes. `raw` records every byte sent to it."""

    def __init__(self, pane: str, terminal: str, kind: str, session: str, **changes: object) -> None:
        defaults: dict[str, object] = {
            "mode": "idle",
            "draft": "",
            "swallow": 0,
            "swallow_as": "nothing",
            "paste": True,
            "hold": False,
            "dialog_on_paste": False,
        }
        self.log = io.BytesIO()
        self.composer = Composer(argparse.Namespace(**{**defaults, **changes}), self.log)
        self.pane, self.terminal, self.kind, self.session = pane, terminal, kind, session
        self.name: str | None = None
        self.args: list[str] = []
        self.env: dict[str, str] = {}
        self.raw = b""
        self.seq = 0
        self.is_unseen = False
        self.status_override = ""
        self.launch_pending = False
        self.on_prompt: Callable[[], None] | None = None
        """Called after a prompt is typed and before the server waits for its effect."""

    def turns(self) -> list[str]:
        return [event["text"] for event in self.events("turn")]

    def events(self, name: str) -> list[dict[str, Any]]:
        events = [json.loads(line) for line in self.log.getvalue().split(b"\n") if line]
        return [event for event in events if event["event"] == name]

    @property
    def status(self) -> str:
        if self.status_override:
            return self.status_override
        mode = self.composer.mode
        if mode == "idle":
            return "done" if self.is_unseen else "idle"
        return {"dialog": "blocked", "working": "working"}[mode]

    def feed(self, data: bytes) -> None:
        before = (self.composer.mode, self.composer.turns)
        self.raw += data
        self.composer.feed(data)
        if (self.composer.mode, self.composer.turns) != before:
            self.seq += 1
            self.is_unseen = self.composer.turns > before[1]

    def screen(self) -> str:
        """Render the parts of Claude Code's screen that the transport reads."""
        if self.composer.mode == "dialog":
            return f"{RULE}\n Do you want to proceed?\n ❯ 1. Yes\n   2. No\n\n Esc to cancel · Tab to amend\n"
        draft = self.composer.draft.decode("utf-8", "replace").replace("\n", "\n  ")
        busy = "✻ Pondering…\n" if self.composer.mode == "working" else ""
        return f"{busy}{RULE}\n❯\xa0{draft}\n{RULE}\n  ? for shortcuts\n"

    def info(self) -> Params:
        return {
            "terminal_id": self.terminal,
            "name": self.name,
            "agent": self.kind,
            "agent_status": self.status,
            "agent_session": {"source": f"herdr:{self.kind}", "agent": self.kind, "kind": "id", "value": self.session},
            "workspace_id": self.pane.partition(":")[0],
            "tab_id": "t1",
            "pane_id": self.pane,
            "focused": False,
            "launch_pending": self.launch_pending,
            "state_change_seq": self.seq,
            "revision": self.seq,
            "tokens": {},
            "something_newer": {"than": "we know"},
        }


class Shell:
    """A real process in its own session and terminal, which stands for the shell of a pane."""

    def __init__(self, pane: str, terminal: str, cwd: str, env: dict[str, str]) -> None:
        self.pane, self.terminal, self.env = pane, terminal, env
        self.cwd = cwd if os.path.isdir(cwd) else os.path.expanduser("~")
        self._master, slave = os.openpty()
        self.tty = os.ttyname(slave)
        command = ["sh", "-c", 'exec <>"$0"; echo; exec cat', self.tty]
        self.process = subprocess.Popen(command, cwd=self.cwd, stdout=subprocess.PIPE, start_new_session=True)
        assert self.process.stdout is not None
        with self.process.stdout as output:
            output.readline()  # it has its terminal now
        os.close(slave)

    @property
    def workspace(self) -> str:
        return self.pane.partition(":")[0]

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._master)


class HerdrServer:
    """A context manager that serves `agents` on `socket` and records all `requests`.

    It imitates herdr 0.8.2, or 0.8.0 if `is_old` is set.
    """

    def __init__(self, *, is_old: bool = False) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="ft-"))
        self.socket = str(self.folder / "herdr.sock")
        self.is_old = is_old
        self.agents: list[HerdrAgentStandIn] = []
        self.requests: list[tuple[str, Params]] = []
        self.workspaces: dict[str, Params] = {}
        self.shells: list[Shell] = []
        """The panes of `workspaces`."""
        self.confirm_close = True
        self.start_up_cd = ""
        """The directory to which a start-up file takes each new shell, if any."""
        self.process: tuple[int, str] = (os.getpid(), "/dev/pts/none")
        """Pid and tty of the shell of each agent from `add`. Like herdr, the server reports only the pid."""
        self.busy_shells = 0
        """The number of upcoming `agent.start` requests that fail with `agent_pane_busy`."""
        self.garbage: bytes | None = None
        """If set, these bytes replace every response."""
        self._count = 0
        self._lock = threading.RLock()

    def __enter__(self) -> Self:
        server = self

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                line = self.rfile.readline(MAX_LINE_BYTES + 1)
                self.wfile.write(server.answer(line))  # The connection closes after one request.

        self._server = socketserver.ThreadingUnixStreamServer(self.socket, Handler)
        self._server.daemon_threads = True
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.02,))
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
        self._remove(self.shells)
        shutil.rmtree(self.folder, ignore_errors=True)

    def add(self, kind: str = "claude", session: str = "session-1", **changes: object) -> HerdrAgentStandIn:
        """Add an agent in a new pane. `changes` overrides the options of its `Composer`."""
        self._count += 1
        agent = HerdrAgentStandIn(f"w{self._count}:p1", f"term-{self._count}", kind, session, **changes)
        self.agents.append(agent)
        return agent

    def target(self, agent: HerdrAgentStandIn) -> str:
        return f"{self.socket}#{agent.terminal}"

    def move(self, agent: HerdrAgentStandIn) -> None:
        """Move an agent to another workspace, which changes its pane id but not its terminal id."""
        self._count += 1
        agent.pane = f"w{self._count}:p9"
        for shell in self.shells:
            if shell.terminal == agent.terminal:
                shell.pane = agent.pane
                self.workspaces[shell.workspace] = {"workspace_id": shell.workspace, "label": "moved"}

    def split(self, workspace: str, cwd: str = "/", env: dict[str, str] | None = None) -> Shell:
        """Add a pane to a workspace. Pane numbers are never reused."""
        self._count += 1
        self.workspaces[workspace]["panes"] = number = self.workspaces[workspace].get("panes", 0) + 1
        self.shells.append(shell := Shell(f"{workspace}:p{number}", f"term-{self._count}", cwd, env or {}))
        return shell

    def open_worktree(self, parent: str) -> Shell:
        """Open a workspace for a worktree of the repository in `parent`, which makes the two a group."""
        child = self._workspace_create({"label": "feature", "cwd": "/"})["workspace"]["workspace_id"]
        for key in (parent, child):
            self.workspaces[key]["worktree"] = {"repo_key": parent, "is_linked_worktree": key == child}
        return self.shells[-1]

    def reap(self) -> None:
        """Remove the panes whose shells have exited."""
        self._remove([shell for shell in self.shells if shell.process.poll() is not None])

    def _remove(self, shells: list[Shell]) -> None:
        with self._lock:
            for shell in [each for each in shells if each in self.shells]:
                shell.close()
                self.shells.remove(shell)
                self.agents[:] = [agent for agent in self.agents if agent.terminal != shell.terminal]
                if not self._panes_of(shell.workspace):
                    del self.workspaces[shell.workspace]

    def answer(self, line: bytes) -> bytes:
        if self.garbage is not None:
            return self.garbage
        request: Params = {"id": ""}
        try:
            if len(line) > MAX_LINE_BYTES:
                raise Refused("invalid_request", "the first line is too long")
            request = json.loads(line)
            self.reap()
            self.requests.append((request["method"], request["params"]))
            method = getattr(self, "_" + request["method"].replace(".", "_"), None)
            if method is None:
                raise Refused("invalid_request", f"unknown method {request['method']}")
            body: Params = {"result": method(request["params"])}
        except Refused as error:
            body = {"error": {"code": error.code, "message": str(error)}}
        return json.dumps({"id": request["id"], **body}).encode() + b"\n"

    # Request handlers

    def _ping(self, params: Params) -> Params:
        version = "0.8.0" if self.is_old else "0.8.2"
        return {"type": "pong", "version": version, "protocol": 20, "capabilities": None}

    def _agent_list(self, params: Params) -> Params:
        with self._lock:
            return {"type": "agent_list", "agents": [agent.info() for agent in self.agents]}

    def _agent_get(self, params: Params) -> Params:
        return {"type": "agent_info", "agent": self._find(params["target"]).info()}

    def _agent_read(self, params: Params) -> Params:
        agent = self._find(params["target"])
        assert params["source"] in ("visible", "recent", "recent_unwrapped", "detection")
        text, lines = agent.screen(), params.get("lines")
        if params.get("format") == "ansi":
            text = "".join(f"\x1b[0m\x1b[38;2;136;136;136m{line}\x1b[0m\r\n" for line in text.splitlines())
        elif params["source"].startswith("recent") and (80 if lines is None else lines) > ROWS:
            if agent.status in ("idle", "done"):
                agent.raw += WHEEL_UP * 3 + WHEEL_DOWN * 3
            elif lines is not None:
                raise Refused("agent_not_idle", f"cannot read {lines} lines while {agent.pane} is {agent.status}")
        return {"type": "pane_read", "read": {"pane_id": agent.pane, "text": text, "truncated": False}}

    def _agent_prompt(self, params: Params) -> Params:
        agent = self._find(params["target"])
        if not params["text"]:
            raise Refused("empty_agent_prompt")
        if agent.launch_pending:
            raise Refused("agent_not_ready")
        if agent.status == "blocked" and not self.is_old:
            raise Refused("agent_blocked", "the agent is blocked")
        before, pane = agent.seq, agent.pane
        text = params["text"].encode()
        with self._lock:
            agent.feed(PASTE_BEGIN + text + PASTE_END if agent.composer.options.paste else text)
            agent.feed(b"\r")
        if agent.on_prompt is not None:
            agent.on_prompt()
        if "wait" in params:
            self._wait(agent, before, pane)
        return {"type": "agent_prompted", "agent": agent.info()}

    def _agent_send_keys(self, params: Params) -> Params:
        agent = self._find(params["target"])
        for key in params["keys"]:
            if not re.fullmatch(r"esc|ctrl\+[a-z]", key):
                raise Refused("invalid_key", f"unsupported key {key}")
            with self._lock:
                agent.feed(b"\x1b" if key == "esc" else bytes([ord(key[-1]) & 0x1F]))
                agent.composer.lone_escape()
        return {"type": "ok"}

    def _wait(self, agent: HerdrAgentStandIn, before: int, pane: str) -> None:
        deadline = time.monotonic() + EFFECT_S
        while agent.seq == before and agent.status != "working" and time.monotonic() < deadline:
            time.sleep(0.01)
        if agent.pane != pane or agent not in self.agents:
            raise Refused("agent_not_running", "the agent is not running any more")
        if agent.seq == before and agent.status != "working":
            raise Refused("agent_prompt_stalled", "the prompt had no effect")

    def _pane_process_info(self, params: Params) -> Params:
        pid = next((shell.process.pid for shell in self.shells if shell.pane == params["pane_id"]), self.process[0])
        info = {"pane_id": params["pane_id"], "shell_pid": pid, "foreground_processes": []}
        return {"type": "pane_process_info", "process_info": info}

    def _pane_list(self, params: Params) -> Params:
        return {"type": "pane_list", "panes": [_pane_info(shell) for shell in self.shells]}

    def _pane_close(self, params: Params) -> Params:
        shell = self._shell(params["pane_id"])
        closing = self._group_of(shell.workspace) if self._panes_of(shell.workspace) == [shell] else [shell]
        if len(closing) > 1 and self.confirm_close:
            raise Refused("confirmation_required", "closing this pane would close a worktree group")
        self._remove(closing)
        return {"type": "ok"}

    def _workspace_create(self, params: Params) -> Params:
        with self._lock:
            key = f"w{self._count + 1}"
            self.workspaces[key] = {"workspace_id": key, "label": params["label"], "cwd": params["cwd"]}
            pane = _pane_info(self.split(key, self.start_up_cd or params["cwd"], params.get("env")))
            return {"type": "workspace_created", "workspace": self._workspace_info(key), "tab": {}, "root_pane": pane}

    def _workspace_list(self, params: Params) -> Params:
        with self._lock:
            return {"type": "workspace_list", "workspaces": [self._workspace_info(key) for key in self.workspaces]}

    def _workspace_close(self, params: Params) -> Params:
        if params["workspace_id"] not in self.workspaces:
            raise Refused("workspace_not_found")
        self._remove(self._group_of(params["workspace_id"]))
        return {"type": "ok"}

    def _agent_start(self, params: Params) -> Params:
        if not re.fullmatch(r"[a-z][a-z0-9_-]{0,31}", params["name"]):
            raise Refused("invalid_agent_name", params["name"])
        if self.busy_shells:
            self.busy_shells -= 1
            raise Refused("agent_pane_busy", "the shell is busy")
        if params["kind"] not in ("claude", "codex", "opencode"):
            raise Refused("unsupported_agent_kind", f"no agent kind {params['kind']}")
        shell = self._shell(params["pane_id"])
        agent = HerdrAgentStandIn(shell.pane, shell.terminal, params["kind"], f"session-{shell.workspace[1:]}")
        agent.name, agent.args, agent.env = params["name"], params["args"], shell.env
        self.agents.append(agent)
        return {"type": "agent_started", "agent": agent.info(), "argv": [params["kind"], *params["args"]]}

    def _workspace_info(self, key: str) -> Params:
        shown = {name: value for name, value in self.workspaces[key].items() if name not in ("cwd", "panes")}
        return {**shown, "pane_count": len(self._panes_of(key))}

    def _panes_of(self, workspace: str) -> list[Shell]:
        return [shell for shell in self.shells if shell.workspace == workspace]

    def _group_of(self, workspace: str) -> list[Shell]:
        """Return the panes that close with a workspace."""
        children = [
            key for key, each in self.workspaces.items() if each.get("worktree", {}).get("repo_key") == workspace
        ]
        return [shell for shell in self.shells if shell.workspace in (workspace, *children)]

    def _shell(self, pane: str) -> Shell:
        for shell in self.shells:
            if shell.pane == pane:
                return shell
        raise Refused("pane_not_found", f"pane {pane} not found")

    def _find(self, target: str) -> HerdrAgentStandIn:
        found = [agent for agent in self.agents if target in (agent.pane, agent.name)]
        if not found:
            raise Refused("agent_not_found", f"agent target {target} not found")
        if len(found) > 1:
            raise Refused("agent_target_ambiguous", f"agent target {target} is ambiguous")
        return found[0]


def _pane_info(shell: Shell) -> Params:
    return {"pane_id": shell.pane, "terminal_id": shell.terminal, "workspace_id": shell.workspace, "cwd": shell.cwd}
