"""Run the guide to runs as printed, over ssh, and check what it has merged."""

import re
from pathlib import Path

from fleettrio.testing.agents.room import SOURCE
from tests.e2e.tutorial import install_fake_harness, run_page
from tests.support.ssh.guides import fork_commands, laptop_and_box
from tests.support.ssh.network import launcher

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/how-to/run.md").read_text("utf-8")
PROJECT = """
git config --global user.name Ann; git config --global user.email ann@example.org
git init -q shop; cd shop; echo old > test_printer.py; printf '.env\n.venv\n' > .gitignore; echo KEY=1 > .env
git add .; git commit -qm first; git init -q --bare ../forge.git; git remote add origin ../forge.git
"""
UV = """
[ "$1" = sync ] && exec mkdir -p .venv
grep -v '^[a-z]*$' *.py && exit 1
[ -e printer.py ] && grep -q old test_printer.py && exit 1
[ -e test_empty.py -a ! -e empty.py ] && echo FAILED test_empty.py && exit 1
[ -e lexer.py ] && echo FAILED lexer.py && exit 1
[ -e writer.py ] && ! grep -q bucket export.toml && echo FAILED writer.py && exit 1
test -d .venv -a -f .env
"""
MODEL = """
import os, re, sys
LATER = {
    "A verifier has found that": "echo empty > empty.py",
    "- Name the bucket": "sed -i '/^[<=>]/d' export.toml",
    "Describe the cache.": "echo described > cache.py",
    "This task is finished, but": "(echo parser; echo cache) > parser.py",
    "FAILED writer.py": "echo >> writer.py",
}
WORK = {
    "Fix the parser.": "echo parser > parser.py",
    "Fix the printer.": "echo new | tee printer.py > test_printer.py",
    "Fix the lexer.": "echo lexer > lexer.py",
    "Fix the cache.": "echo cache > parser.py",
    "Define the export format.": "echo format > format.py",
    "Add the export settings.": "echo format = 1 > export.toml",
    "Filter exports by date.": "cp format.py filter.py",
    "Write exports to the bucket.": "cp format.py writer.py",
    "Add the export command.": "cp writer.py command.py",
    "Export every week.": "cp command.py schedule.py",
}
prompt = sys.stdin.read()
if "Verify work that" in prompt:
    for n, text in re.findall(r"=== Task (\\d+) ===\\n(.*)", prompt):
        has_gap = "Fix the parser." in text and not os.system("echo test > test_empty.py")
        print(f"Task {n}:", "gap: test_empty: it still crashes on an empty file" if has_gap else "done")
    sys.exit()
prompt = prompt.partition("An earlier attempt at this task")[0]
own = prompt.partition("Do only your own task")[0]
commands = [LATER[text] for text in LATER if text in prompt] + [WORK[text] for text in WORK if text in own]
os.system(commands[0] if commands else "true")
print("Fixed.")
"""


def install(machine):
    machine.install("uv", UV)
    machine.write("model.py", MODEL)
    for harness in ("claude", "codex"):
        install_fake_harness(machine, harness, SOURCE, machine.home / "model.py")


def test_the_guide_ends_with_merged_work():
    assert not re.findall(r"(?<!-->\n)```sh", PAGE)
    with laptop_and_box("laptop", install, "SetEnv FLEETTRIO_CLIENTS_TOOLS_WAIT_S=0") as machines:
        laptop, box = machines.values()
        fork_commands(laptop)
        box.write(".local/bin/fleettrio", f"#!/bin/sh\n{launcher(forks=True)}", 0o700)  # saves an installation
        laptop.install("gh", 'cat > "$HOME/body.md"')
        laptop.sh(PROJECT)
        laptop.env["START"] = "shop"
        run_page(PAGE, machines)
        assert "printer.py" in (laptop.home / "body.md").read_text()
        merged = {path.name: path.read_text() for path in laptop.home.glob("shop/*.py")}
        first = {"parser": "parser\ncache", "cache": "described", "printer": "new", "test_printer": "new"}
        first |= {"empty": "empty", "test_empty": "test"}
        texts = first | dict.fromkeys(("format", "filter", "writer", "command", "schedule"), "format")
        assert merged == {f"{name}.py": f"{text}\n" for name, text in texts.items()}
        assert (laptop.home / "shop/export.toml").read_text() == 'bucket = "exports"\nformat = 1\n'


def test_two_nights_of_a_plan_take_eight_commands():
    plan, _ = PAGE.split("## Run a list\n")
    assert len(re.findall(r"(?m)^(?:fleettrio|git merge) .*", plan)) <= 8


def test_the_readme_shows_the_commands_and_output_of_the_guide():
    block = re.search(r"(?s)```text\n(\$ fleettrio .*?)```", (ROOT / "README.md").read_text("utf-8"))[1]
    lines = [line.removeprefix("$ ").partition("#")[0].rstrip() for line in block.splitlines()]
    assert [line for line in lines if f"\n{line}" not in PAGE] == []
