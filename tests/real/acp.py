"""Run a real client through `fleettrio acp`, in a private home directory, against the scripted model."""

import contextlib
import subprocess
from dataclasses import dataclass

from fleettrio._util.process_list import all_processes
from tests.real.clients import Client, word


@dataclass(frozen=True)
class Program:
    client: str
    """The client whose settings it uses."""
    command: str
    mode: str = ""
    """The mode in which it asks for permission, unless it starts in one."""
    login: tuple[str, ...] = ()
    """The variables without which it is not logged in."""


PROGRAMS = {
    "gemini": Program("gemini", "gemini --acp", login=("GEMINI_API_KEY",)),
    "copilot": Program("copilot", "copilot --acp", login=("COPILOT_OFFLINE", "COPILOT_PROVIDER_BASE_URL")),
    "qwen": Program("qwen", "qwen --acp", "default", login=("OPENAI_API_KEY",)),
    "opencode": Program("opencode", "opencode acp"),
    "claude-acp": Program("claude", "claude-agent-acp", "default", login=("ANTHROPIC_API_KEY",)),
    "codex-acp": Program("codex", "codex-acp", "workspace-write"),
}


class AcpClient(Client):
    def __init__(self, program, host, model, name="real"):
        self.program = PROGRAMS[program]
        super().__init__(self.program.client, host, model, name)

    def start(self, *options, without=()):
        """Run `fleettrio acp` and return its exit code. `without` names variables to leave out."""
        mode = ["--mode", self.program.mode] if self.program.mode else []
        command = ["fleettrio", "acp", "--name", self.name, *mode, *options, "--", *self.program.command.split()]
        env = {name: value for name, value in self.env.items() if name not in without}
        return subprocess.call(command, env=env | {"FLEETTRIO_TOKEN": self.host.operator_token}, cwd=self.work)

    @contextlib.contextmanager
    def detached_afterwards(self):
        try:
            yield self
        finally:
            print(self.host.cli("peek", self.name).text, self.host.last_words())
            self.host.cli("detach", self.name)
            self.end_processes()

    def assert_answer(self, task, text):
        assert task.result() == (0, [(text, True)])
        assert len(self.model.saw(f"SAY {text}")) == 1

    def assert_answers(self):
        text = word()
        self.assert_answer(self.send(f"SAY {text}"), text)

    def peek(self):
        return self.host.ok("peek", self.name, "--json").json()

    def processes(self):
        """Return the adapter, the program and their descendants, which all have this client's home."""
        return [
            process
            for process in all_processes(["environ", "cmdline"])
            if (process.info["environ"] or {}).get("HOME") == str(self.home)
        ]

    def adapter(self):
        (found,) = (process for process in self.processes() if "fleettrio.acp" in (process.info["cmdline"] or ()))
        return found
