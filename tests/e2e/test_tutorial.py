"""Run the commands of the README, the tutorial and the guides as printed, and check their output."""

import re
from pathlib import Path

import pytest

from fleettrio.testing.agents.room import SOURCE
from tests.e2e.network import Node, login_variables, network
from tests.e2e.tutorial import install_fake_harness, parse_blocks, run_page
from tests.support.ssh import guides

ROOT = Path(__file__).resolve().parents[2]
README, TUTORIAL = ((ROOT / name).read_text("utf-8") for name in ("README.md", "docs/tutorial.md"))
DELEGATE, POOLS, CONNECT = (
    (ROOT / f"docs/how-to/{name}.md").read_text("utf-8") for name in ("delegate", "pools", "connect")
)


def laptop_and_box(host_name):
    sshd = "SetEnv FLEETTRIO_CLIENTS_TOOLS_WAIT_S=0"  # the fake agents load no MCP tools
    return guides.laptop_and_box(host_name, install_clients, sshd)


def install_clients(machine, model="reviewer.py"):
    for harness in ("claude", "codex"):
        install_fake_harness(machine, harness, SOURCE, Path(__file__).with_name(model))


def test_tutorial_ends_with_merged_work_and_prints_the_documented_output():
    with network("laptop") as net:
        net.boot(laptop := Node("laptop", net.folder, login_variables(net.folder / "laptop")))
        laptop.write(".profile", "PATH=$HOME/bin:$PATH\n")  # as Debian's does
        install_fake_harness(laptop, "claude", SOURCE, Path(__file__).with_name("programmer.py"))
        run_page(TUTORIAL, {"laptop": laptop})
        merged = laptop.sh("cd words; git ls-tree --name-only main").text.split()
        modules = {f"{prefix}{name}.py" for prefix in ("", "test_") for name in ("words", "count", "longest", "report")}
        assert set(merged) == {".gitignore", *modules}


def test_readme_commands_work_and_the_guide_to_connect_can_follow_them():
    assert "fleettrio connect box\n" in [block.script for block in parse_blocks(README)]
    with laptop_and_box("laptop") as machines:
        run_page(README, machines)
        run_page(CONNECT, machines)


@pytest.mark.release
def test_the_team_guide_can_follow_the_readme():
    with laptop_and_box("laptop") as machines:
        laptop, box = machines.values()
        run_page(README, machines)

        install_clients(box, "team_member.py")
        guides.run_team_guide(machines)
        with laptop.new_terminal(TERM="xterm") as terminal:
            terminal.run("fleettrio peek blog-review@box --terminal", leave="stand-in agent")
        with laptop.new_terminal() as terminal:  # they would take the next guide's tasks
            terminal.run("fleettrio stop shop-review@box blog-review@box")
        del laptop.env["START"]

        run_page(CONNECT, machines)


@pytest.mark.parametrize(
    ("page", "expected"),
    [
        (README, ["uv", "python3"]),
        (TUTORIAL, []),
        (DELEGATE, []),
        (POOLS, []),
        (CONNECT, []),
        (guides.TEAM, []),
    ],
    ids=range(6),
)
def test_every_block_is_run_except_for_the_installation(page, expected):
    assert re.findall(r"(?<!-->\n)```(?:sh|console)\n(\S+)", page) == expected
