"""The two machines on which the manual's pages run, and the job of the team guide."""

import contextlib
import re
from pathlib import Path

from tests.e2e.network import Node, login_variables, network
from tests.e2e.tutorial import run_page
from tests.support.mirror import mirror_variables
from tests.support.ssh.network import OPERATOR_TOKEN, STATE, allow_login, launcher, start_sshd

TEAM = (Path(__file__).resolve().parents[3] / "docs/how-to/team.md").read_text("utf-8")
_ON_TWO_MACHINES = TEAM.partition("## Define a profile")[0]
_PROJECTS = """
git config --global user.name Ann; git config --global user.email ann@example.org
for name in shop blog; do
  git init -q $name; echo $name > $name/a.py; git -C $name add .; git -C $name commit -qm first
done
echo edited >> shop/a.py
"""


@contextlib.contextmanager
def laptop_and_box(host_name, install, sshd=""):
    """Yield a machine that calls itself `host_name`, and one without fleettrio to which it can log in.

    `install` puts the clients on a machine.
    """
    with network("laptop", "box") as net:
        found = {name: Node(name, net.folder, login_variables(net.folder / name)) for name in ("laptop", "box")}
        laptop, box = found.values()
        laptop.env |= mirror_variables(conda=False)
        (box.bin / "fleettrio").unlink()
        for name in ("PYTHONPATH", "TMUX_TMPDIR"):
            del box.env[name]
        net.boot(laptop, host_name)
        net.boot(box)
        box.write(".profile", "PATH=$HOME/bin:$PATH\n")  # as Debian's does
        for machine in found.values():
            install(machine)
        start_sshd(box, sshd)
        allow_login(laptop, box)
        yield found


def fork_commands(machine):
    """Fork the user's commands and their daemons. A fork has no terminal, so it gets the operator's token."""
    as_operator = f'[ -n "$FLEETTRIO_TOKEN" ] || export {OPERATOR_TOKEN}'
    machine.install("fleettrio", f"{as_operator}\n{launcher(forks=True)}")


def run_team_guide(machines, *, swaps_clients=False):
    """Run the guide, and check that all the work has come back and nothing else has changed. Return the outputs."""
    laptop, box = machines["laptop"], machines["box"]
    laptop.sh(_PROJECTS)
    laptop.env["START"] = "shop"
    swapped = re.sub("claude|codex", lambda name: "codex" if name[0] == "claude" else "claude", _ON_TWO_MACHINES)
    outputs = run_page(swapped if swaps_clients else _ON_TWO_MACHINES, machines, compares=not swaps_clients)
    files = laptop.sh("cd shop; for each in $(git branch --list 'fleet/box/*'); do git ls-tree --name-only $each; done")
    expected = {f"{subject}.{kind}" for subject in ("parser", "printer", "lexer") for kind in ("txt", "draft")}
    assert set(files.text.split()) == {"a.py", *expected}
    assert laptop.sh("cd shop; git status --porcelain; git log --format=%s").text.split("\n")[:3] == [
        " M a.py",
        "?? tasks.txt",
        "first",
    ]
    left = sorted(path.name[:-9] for path in (box.home / STATE / "worktrees").iterdir())
    assert left == ["blog-review", "shop-review"]
    assert [path.parent.name[:-9] for path in (box.home / STATE).glob("worktrees/*/typos.txt")] == ["blog-review"]
    return outputs
