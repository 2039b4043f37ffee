"""Which `peek` counts for an `approve` that names no request, with real shells on real terminals."""

import contextlib
import os
import pty
import re
import shlex
import subprocess

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND
from tests.support.e2e.calls import call
from tests.support.e2e.long_requests import acp_agent, ask

FLEETTRIO = shlex.join(COMMAND)
DETACH = "import subprocess, sys; sys.exit(subprocess.call(sys.argv[1:], start_new_session=True))"


@pytest.fixture(scope="module")
def host():
    with Fleet(None, "alpha") as fleet:
        yield fleet["alpha"]


@pytest.fixture(scope="module")
def agent(host, tmp_path_factory):
    with acp_agent(host, tmp_path_factory.mktemp("agent"), host) as agent:
        yield agent


@contextlib.contextmanager
def terminal(agent):
    """Yield a function that types a line into an interactive shell, and returns its exit code and output."""
    controller, device = pty.openpty()
    env = {**agent.host.env, "FLEETTRIO_TOKEN": agent.host.operator_token, "TERM": "dumb", "HISTFILE": ""}
    env |= {"PEEK": f"{FLEETTRIO} peek {agent.name}", "APPROVE": f"{FLEETTRIO} approve {agent.name}"}
    command = ["bash", "--norc", "-i"]
    shell = subprocess.Popen(command, env=env, preexec_fn=lambda: os.login_tty(device))  # noqa: PLW1509

    def run(line):
        os.write(controller, f"{line}; echo code=$?.\n".encode())
        output = b""
        while not (found := re.search(rb"code=(\d+)\.", output)):
            output += os.read(controller, 10_000)
        return int(found[1]), output.decode()

    try:
        yield run
    finally:
        shell.kill()
        shell.wait()
        os.close(controller)
        os.close(device)


def test_request_that_only_a_script_or_another_terminal_has_seen_is_not_approved(host, agent):
    with terminal(agent) as run, terminal(agent) as elsewhere:
        result, first, _ = ask(agent, host, "make one")
        assert "make one" in run("$PEEK")[1]
        call(host, "deny", agent=agent.name, request=first)
        result()
        result, second, _ = ask(agent, host, "make two")
        host.ok("peek", agent.name, "--json")
        assert elsewhere("$PEEK")[0] == 0
        assert run("sh -c '$PEEK --json | cat >/dev/null' && seen=$($PEEK) && $PEEK >/dev/null")[0] == 0
        assert (run("$APPROVE </dev/null")[0], agent.request().request) == (FAILED, second)
        assert run("$PEEK")[0] == 0
        code, output = run("$APPROVE </dev/null")
        assert (code, "make two" in output, result()[0]) == (0, True, 0)


@pytest.mark.parametrize("has_terminal", [True, False], ids=["terminal", "unattended"])
def test_script_approves_the_request_that_it_has_read(host, agent, has_terminal):
    scripts = ["seen=$($PEEK --json | cat); timeout 60 $APPROVE", "timeout 60 $PEEK >/dev/null; done=$($APPROVE)"]
    with terminal(agent) as run:
        for script in scripts:
            result, _, _ = ask(agent, host, "make all")
            line = f"timeout 90 sh -c '{script}; exit $?' </dev/null"
            detach = shlex.join([COMMAND[0], "-c", DETACH])
            assert (run(line if has_terminal else f"{detach} {line}")[0], result()[0]) == (0, 0)
