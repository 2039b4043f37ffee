"""Run a real agent client in a private tmux server and home directory, against the scripted model."""

import contextlib
import json
import os
import re
import secrets
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.real.harnesses import CLIENTS

STREAM = "claude -p --input-format stream-json --output-format stream-json --verbose --allowedTools Bash"
TASK_S = 300
"""The deadline for a task or a start. Either can cost a client half a minute of processor time."""


def word():
    return f"w{secrets.token_hex(4)}"


def fleet(broker, *names):
    """Return hosts with the default settings that the test harness otherwise overrides."""
    hosts = Fleet(broker, *names)
    for host in hosts.hosts.values():
        del host.env["FLEETTRIO_CLIENTS_TOOLS_WAIT_S"]
    return hosts


@contextlib.contextmanager
def as_stream(client):
    command = " ".join(("env", *(f"{name}={value}" for name, value in client.env.items()), STREAM))
    options = ("--name", client.name, "--stream", "--harness", "claude", "--command", command)
    client.host.ok("attach", *options, cwd=client.work)
    try:
        yield
    finally:
        client.host.ok("detach", client.name)


class Request:
    """A running `fleettrio send --wait`, created once the daemon has accepted the message."""

    def __init__(self, host, *arguments):
        self._host = host
        self._process = host.popen("send", *arguments, "--wait", "--timeout", f"{TASK_S}s", "--json")
        self.id = self._process.stderr.readline().split()[0].decode()

    def result(self):
        """Return the exit code and the (text, is automatic) of each reply."""
        out, err = self._process.communicate(timeout=TASK_S + 30)
        print(err.decode(), out.decode()[:1000])
        self.output = json.loads(out)
        return self._process.returncode, [(one["text"], one["auto"]) for one in self.output["answers"]]

    def via(self):
        """Return the transport that delivered it. A quick reply can overtake the receipt that names it."""
        return wait_until("its receipt", lambda: self._host.ok("show", self.id, "--json").json()["messages"][0]["via"])


class Client:
    def __init__(self, harness, host, model, name="real", home="home"):
        self.harness, self.host, self.model, self.name = harness, host, model, name
        self.facts = CLIENTS[harness]
        self.home = host.paths.config_dir.parent / f"{host.name}-{home}"
        self.work = self.home / "work"
        self.env = {
            "HOME": str(self.home),
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "LANG": "C.UTF-8",
            "SHELL": "/bin/sh",
            "TMPDIR": str(self.home),
            "TMUX_TMPDIR": host.env["TMUX_TMPDIR"],
            "FLEETTRIO_HOME": host.env["FLEETTRIO_HOME"],
            # Any other request ends at the scripted model, which refuses to be a proxy.
            "HTTPS_PROXY": model.url,
            "NO_PROXY": "127.0.0.1,localhost",
            **self.facts.env(model.url),
        }
        self._configure()

    def _configure(self):
        """Answer the first-run questions and select the scripted model. The clients of a host share its home."""
        self.work.mkdir(parents=True, exist_ok=True)
        for name, content in self.facts.files(self.model.url, self.work).items():
            if not (path := self.home / name).exists():
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(content if isinstance(content, str) else json.dumps(content))

    def expecting_outages(self):
        """Prepare the client for `Model.begin_outage`, before it starts."""
        self.facts.expect_outages(self)
        return self

    @contextlib.contextmanager
    def running(self, mode, options="", after_setup="true", role="", shares_server=False):
        """Start the client with `fleettrio CLIENT` (mode `launch`), or by itself after `setup` and `attach`.

        Mode `attach` is for a home in which another client has already been set up. `after_setup` is a shell command.
        """
        options = f"{self.facts.options} {options}"
        if mode == "launch":
            command = f"fleettrio {self.harness} --name {self.name} --role {shlex.quote(role)} -- {options}"
        else:
            attach = f"fleettrio attach --name {self.name} --here --harness {self.harness}"
            own_server = "" if shares_server else self.facts.own_server
            setup = f"fleettrio setup {self.harness} --yes && {after_setup}"
            command = f'{setup} && eval "$({attach})" && clear && {self.harness} {own_server} {options}'
        self.tmux("new-session", "-d", "-x", "150", "-y", "45", "-c", str(self.work), "sh")
        try:
            self.keys(command, "Enter")
            self.facts.after_start(self, mode)
            wait_until("the client has started", lambda: re.search(self.facts.prompt, self.screen()), TASK_S)
            self.wait_status("idle")
            yield self
        finally:
            print(self.name, self.screen())
            self.tmux("kill-server")
            self.end_processes()

    @contextlib.contextmanager
    def spawned(self, reply="auto", sandbox=()):
        """Start the client with `spawn`, from a profile whose command is only the program."""
        host, work = self.host, self.work
        env = ", ".join(f'{name} = "{value}"' for name, value in self.env.items() if name != "FLEETTRIO_HOME")
        host.stop()
        with host.paths.config_file.open("a") as config:
            config.write(
                f'[[profile]]\nname = "{self.name}"\ncommand = ["{self.harness}"]\nharness = "{self.harness}"\n'
                f'reply = "{reply}"\ncwd = "{work}"\nroots = ["{work}"]\nlimit_s = {TASK_S}\nenv = {{ {env} }}\n'
                f"sandbox = {json.dumps(sandbox)}\n"
            )
        host.up()
        try:
            host.ok("spawn", self.name)
            yield self
            host.ok("stop", self.name)
        finally:
            self.end_processes()

    def end_processes(self):
        """End what outlives the terminal, such as Codex's server. Only this client's processes have its home."""
        for path in Path("/proc").glob("[0-9]*/environ"):
            with contextlib.suppress(OSError):
                if f"HOME={self.home}".encode() in path.read_bytes().split(b"\0"):
                    os.kill(int(path.parent.name), signal.SIGKILL)

    def tmux(self, *arguments):
        command = ["tmux", "-L", f"{self.host.name}-{self.name}", "-f", "/dev/null", *arguments]
        return subprocess.run(command, env=self.env, capture_output=True, text=True).stdout

    def screen(self):
        return self.tmux("capture-pane", "-p")

    def wait_screen(self, pattern):
        wait_until(f"the screen shows {pattern}", lambda: re.search(pattern, self.screen()))

    def keys(self, *keys):
        self.tmux("send-keys", *keys)

    def draft(self, text):
        self.tmux("set-buffer", "--", text)
        self.tmux("paste-buffer", "-p")
        self.wait_screen(re.escape(text))

    def prompt(self, text):
        self.draft(text)
        if self.harness == "codex" and text.startswith("/"):  # its turn outlasts the last hook, and blocks commands
            wait_until("the turn is closed", lambda: not self._shows_turn())
        self.keys("Enter")

    def _shows_turn(self):
        return re.match("[⠀-⣿] ", self.tmux("display", "-p", "#{pane_title}")) or "esc to interrupt" in self.screen()

    def interrupt(self):
        self.facts.interrupt(self)

    def send(self, text, *options):
        return Request(self.host, self.name, text, *options)

    def assert_answers(self):
        """Delegate a task: it must reach the model once and get its own final message."""
        text = word()
        assert self.send(f"SAY {text}").result() == (0, [(text, True)])
        assert len(self.model.saw(f"SAY {text}")) == 1

    def status(self):
        agent = self.host.agent(f"{self.name}@{self.host.name}")
        return agent and agent.status

    def wait_status(self, status):
        wait_until(f"{self.name} is {status}", lambda: self.status() == status)

    def wait_model(self, text):
        return wait_until(f"the model receives {text}", lambda: self.model.saw(text))

    def call(self, tool, **arguments):
        """Return the script that makes the model call a tool."""
        name = word()
        prefix = self.facts.tool_prefix if tool.startswith("fleet_") else ""
        self.model.calls[name] = (prefix + tool, arguments)
        return f"CALL {name}"

    def shell(self, command):
        """Return the script for a shell command that needs the user's permission, if the client asks for any."""
        tool, arguments = self.facts.shell_call(command)
        return self.call(tool, **arguments)

    def touch(self, path):
        return self.shell(shlex.join(["touch", str(path)]))
