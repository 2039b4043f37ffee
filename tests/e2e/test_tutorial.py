"""Run the commands of the README, the tutorial and the recipes as printed, and check their output."""

import re
from pathlib import Path

import pytest

from fleettrio.testing.agents.room import SOURCE
from tests.e2e.network import two_machines
from tests.e2e.tutorial import install_fake_harness, parse_blocks, run_page

ROOT = Path(__file__).resolve().parents[2]
README, TUTORIAL = ((ROOT / name).read_text("utf-8") for name in ("README.md", "docs/tutorial.md"))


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


@pytest.mark.parametrize(("page", "expected"), [(README, ["python3", "make"]), (TUTORIAL, ["python3"])], ids=range(2))
def test_every_block_is_run_except_for_the_installation_and_make(page, expected):
    assert re.findall(r"(?<!-->\n)```(?:sh|console)\n(\S+)", page) == expected
