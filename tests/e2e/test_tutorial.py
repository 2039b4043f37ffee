"""Run the commands in docs/tutorial.md in order and compare their output with the samples on the page."""

from __future__ import annotations

import re
from pathlib import Path

from fleettrio.testing.agents.room import SOURCE
from tests.e2e.network import two_machines
from tests.e2e.tutorial import INVITATION, install_fake_claude, output_matches, parse_blocks

PAGE = Path(__file__).resolve().parents[2] / "docs" / "tutorial.md"


def test_tutorial_commands_print_the_documented_output() -> None:
    page = parse_blocks(PAGE.read_text("utf-8"))
    with two_machines() as machines:
        assert {block.machine for block in page} == set(machines)
        install_fake_claude(machines["desk"], SOURCE, Path(__file__).with_name("reviewer.py"))
        printed = ""
        for block in page:
            script, machine = block.script, machines[block.machine]
            if block.paste:
                (line,) = re.findall(INVITATION, printed)
                script = script.replace(block.paste, line)
            printed = machine.run_until(script, block.until) if block.until else machine.run(script)
            if block.prints:
                assert output_matches(block.prints, printed), (
                    f"{block.script}\nprinted:\n{printed}\nexpected:\n{block.prints}"
                )


def test_only_the_installation_block_is_skipped() -> None:
    text = PAGE.read_text("utf-8")
    scripts = [part.partition("\n")[2] for part in text.split("```sh")[1:] if part]
    run = {block.script for block in parse_blocks(text)}
    skipped = [script.partition("```")[0] for script in scripts if script.partition("```")[0] not in run]
    assert [script.split()[0] for script in skipped] == ["python3"]
