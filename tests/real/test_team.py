"""The team guide with real Claude Code and Codex, on a box that has no clone, no fleettrio and no profile."""

import json
import shlex
import shutil
import sys
import threading
from pathlib import Path

import pytest

from fleettrio.testing.agents.room import SOURCE
from fleettrio.testing.waiting import wait_until
from tests.e2e.team_member import TASK, work
from tests.real.harnesses import CLIENTS
from tests.real.model import Model, call, new_input, tool_names
from tests.support.ssh.guides import laptop_and_box, run_team_guide

pytestmark = pytest.mark.clients("claude", "codex")


class Worker(Model):
    """Does each task with the client's shell tool."""

    def decide(self, request):
        tools, task = tool_names(request), TASK.search("\n".join(new_input(request)))
        if not (tools and task):
            return "Fixed.", "", {}
        command = work(task[1])
        if "Bash" in tools:
            return call(tools, "Bash", {"command": command, "description": "fix"})
        return call(tools, "exec_command", {"cmd": command})


def install_clients(machine):
    """Install both clients, logged in and allowed to run commands, but without trust in any folder."""
    if machine.name != "box":
        return
    path = f"{SOURCE}:{Path(__file__).parents[2]}"
    machine.sh(
        f"PYTHONPATH={path} setsid {sys.executable} -m tests.real.test_team > model.url 2> model.log < /dev/null &"
    )
    url = wait_until(
        "the model listens", lambda: (file := machine.home / "model.url").exists() and file.read_text().strip()
    )
    for name in ("claude", "codex"):
        env = {**CLIENTS[name].env(url), "HTTPS_PROXY": url, "NO_PROXY": "127.0.0.1,localhost"}
        variables = shlex.join(f"{key}={value}" for key, value in env.items())
        node = Path(shutil.which("node")).parent
        machine.install(name, f'PATH=$PATH:{node} exec env {variables} {shutil.which(name)} "$@"')
    machine.write(".claude.json", json.dumps(CLIENTS["claude"].files(url, "/nowhere")[".claude.json"]))
    machine.write(".claude/settings.json", json.dumps({"permissions": {"defaultMode": "dontAsk", "allow": ["Bash"]}}))
    config = CLIENTS["codex"].files(url, "/nowhere")[".codex/config.toml"]
    machine.write(".codex/config.toml", config.replace("workspace-write", "danger-full-access"))


@pytest.mark.parametrize("crew", ["claude", "codex"])
def test_the_guide_runs_as_printed(crew):
    with laptop_and_box("laptop", install_clients) as machines:
        machines["laptop"].answers = {"esc to decline\r\nApprove this? [y/N]: ": "n", "Approve this? [y/N]: ": "y"}
        outputs = run_team_guide(machines, swaps_clients=crew == "codex")
    assert outputs[0].count("Approve this?") == {"claude": 2, "codex": 1}[crew]  # not once for each agent


if __name__ == "__main__":
    print(Worker().url, flush=True)
    threading.Event().wait()
