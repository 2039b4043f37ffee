"""Run the guide to files and git work as printed, and check its output."""

import copy
import json
import re
import shlex
import sys
from pathlib import Path

import msgspec

from fleettrio.daemon.mcp.arguments import SendArgs
from tests.e2e.network import two_machines
from tests.e2e.tutorial import run_page

PAGE = (Path(__file__).resolve().parents[3] / "docs/how-to/files.md").read_text("utf-8")
PROJECT = """
git config --global user.name Ann; git config --global user.email ann@example.org
git init -q shop; echo 'x = 1' > shop/a.py; git -C shop add .; git -C shop commit -qm first
git clone -q shop sandbox; chmod -R a-w sandbox/.git
"""
ANSWER = """
cp ~/build.log .; {python} -c {program} > ~/printed &
(. ~/fixer.env; fleettrio inbox --take --wait 200; fleettrio reply @last 'See this.' --attach a.py)
wait $!
"""


def sample(language):
    return re.search(rf"(?s)```{language}\n(.*?)```", PAGE)[1]


def test_files_and_git_work_make_the_round_trip_that_the_guide_shows():
    assert not re.findall(r"(?<!-->\n)```sh", PAGE)
    msgspec.json.decode(sample("json"), type=SendArgs)
    with two_machines() as machines:
        desk = machines["desk"]
        desk.run(PROJECT)
        sandbox = copy.copy(desk)
        desk.env, sandbox.env = desk.env | {"START": "shop"}, desk.env | {"START": "sandbox"}
        base = desk.run("git -C shop rev-parse HEAD").strip()
        page = re.sub(r"\b[0-9a-f]{40}\b", base, PAGE).replace("/home/me", str(desk.home))
        sending, saving = page.split("Save the reply's files")

        run_page(sending, {"desk": desk})
        reply = json.loads(desk.run("fleettrio files @last --json"))["short"]
        saved, *_ = run_page(saving.replace("ee16154c", reply), {"desk": desk, "sandbox": sandbox})

        with sandbox.new_terminal() as terminal:
            terminal.run(re.search(r"(?m)^Or, if .*?: (.*)$", saved)[1])
        for folder in ("shop", "sandbox", f"fix/work-{reply}"):
            assert (desk.home / folder / "tax.py").read_text() == "TAX = 0.2\n"
        with desk.new_terminal() as terminal:
            terminal.run(ANSWER.format(python=sys.executable, program=shlex.quote(sample("python"))))
        name, _, path = (desk.home / "printed").read_text().split()
        assert (name, Path(path).read_text()) == ("a.py", "x = 1\n")
        desk.run("chmod -R u+w sandbox/.git")
