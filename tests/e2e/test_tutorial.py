"""Run the commands of the README, the tutorial and the recipes as printed, and check their output."""

import json
import re
from pathlib import Path

import pytest

from fleettrio.testing.agents.room import SOURCE
from tests.e2e.network import two_machines
from tests.e2e.reviewer import ROUNDS
from tests.e2e.tutorial import install_fake_harness, parse_blocks, run_page

ROOT = Path(__file__).resolve().parents[2]
README, TUTORIAL, RECIPES = (
    (ROOT / name).read_text("utf-8") for name in ("README.md", "docs/tutorial.md", "docs/how-to/recipes.md")
)


@pytest.fixture
def machines():
    with two_machines("Anns-ThinkPad") as found:
        for harness in ("claude", "codex"):
            install_fake_harness(found["desk"], harness, SOURCE, Path(__file__).with_name("reviewer.py"))
        yield found


def test_tutorial_commands_print_the_documented_output(machines):
    assert {block.machine for block in parse_blocks(TUTORIAL)} == set(machines)
    run_page(TUTORIAL, machines)


def test_readme_commands_work_and_the_tutorial_can_follow_them(machines):
    assert {block.machine for block in parse_blocks(README)} == set(machines)
    run_page(README, machines)
    run_page(TUTORIAL, machines, compares=False)


def test_recipes_do_their_jobs(machines):
    desk = machines["desk"]
    desk.run(
        "git init --quiet project; cd project; echo 'x = 1' > a.py; git add a.py\n"
        "git -c user.name=Ann -c user.email=ann@example.org commit --quiet -m Start; echo 'x == None' >> a.py"
    )
    desk.env["START"] = "project"

    pool, batch, opinions, review, paused, *_ = run_page(RECIPES, machines)

    assert pool.splitlines()[-1] == "nothing found"
    results = [json.loads(line) for line in batch.splitlines() if line.startswith("{")]
    assert sorted((result["line"], len(result["replies"])) for result in results) == [(1, 1), (2, 1), (3, 1)]
    assert opinions.count("a.py:2: compare with `is None`") == 2
    assert re.findall(r"Review revision (\d+)", review) == [str(number) for number in range(1, ROUNDS + 1)]
    assert "│ nothing found" in paused
    sent = json.loads(desk.run("fleettrio inbox --sent --json"))["messages"]
    assert [message["state"] for message in sent if "Rust" in message["preview"]] == ["recalled"]
    agents = json.loads(desk.run("fleettrio list --json"))["agents"]
    assert sorted(agent["name"] for agent in agents) == ["critic", "human", "w1"]


@pytest.mark.parametrize(
    ("page", "expected"), [(README, ["python3", "make"]), (TUTORIAL, ["python3"]), (RECIPES, [])], ids=range(3)
)
def test_every_block_is_run_except_for_the_installation_and_make(page, expected):
    assert re.findall(r"(?<!-->\n)```(?:sh|console)\n(\S+)", page) == expected
