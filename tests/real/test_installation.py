"""The README's way from an installation without root to a merged branch, with a second machine that lacks fleettrio."""

import shlex
import sys
from pathlib import Path

import pytest

from tests.architecture.sources import ROOT
from tests.real.run_machines import RUN, install_clients, item, project_terminal, review, wait_finished
from tests.support.mirror import mirror_variables
from tests.support.ssh.network import add_machine, allow_login, network

PYTHON, UV = sys._base_executable, Path(sys.executable).with_name("uv")
INSTALLATIONS = {
    "wheel": f"{UV} build -q --wheel clone && {PYTHON} -m venv .fleettrio && .fleettrio/bin/pip install clone/dist/*",
    "git-url": f'UV_TOOL_BIN_DIR=~/.fleettrio/bin {UV} tool install "git+file://$HOME/clone"',
}


@pytest.mark.clients("claude", "codex")
@pytest.mark.parametrize("source", INSTALLATIONS)
def test_an_installation_takes_a_plan_to_a_merged_branch(source):
    with network("laptop", "box") as net:
        laptop = add_machine(net, "laptop", installed=False, env=mirror_variables() | {"UV_PYTHON": PYTHON})
        box = add_machine(net, "box", installed=False)
        allow_login(laptop, box)
        install_clients(box, ["claude", "codex"])
        laptop.sh(f"git config --global safe.directory '*'; git clone -q {shlex.quote(str(ROOT))} clone")
        laptop.sh(f"{INSTALLATIONS[source]} && rm -rf clone")
        with project_terminal(laptop, [item(1, "plain"), item(2, "plain", [1]), item(3, "plain")], box) as terminal:
            terminal.run("fleettrio connect box")
            terminal.run(f"{RUN} --on box")
            with laptop.asleep(), net.cut(laptop):
                wait_finished(box, 600)
            print(terminal.run("fleettrio review --wait"))
            code, report = review(laptop)
            terminal.run("git merge run/tasks/all")
        assert (code, [(task["state"], task["verified"]) for task in report["tasks"]]) == (0, [("passed", "done")] * 3)
        assert {file.stem for file in laptop.home.glob("shop/shop/*.py")} == {"base", "t1", "t2", "t3"}
