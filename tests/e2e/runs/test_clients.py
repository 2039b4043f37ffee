"""Built-in profiles without a terminal, with fake clients. `tests/real/test_runs.py` has the real ones."""

import os
import sys

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.agents import headless
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.teams import new_project
from tests.support.runs import run

MODEL = "touch $$; grep -m1 -o '![a-z][a-z]*'"


@pytest.mark.parametrize("client", ["claude", "codex"])
def test_an_unknown_event_is_ignored_and_a_missing_final_event_ends_at_the_idle_timeout(tmp_path, client):
    repo = new_project(tmp_path)
    (program := tmp_path / "bin" / client).parent.mkdir()
    version = f'[ "$1" = --version ] && exec echo {headless.VERSIONS[client]}'
    program.write_text(f'#!/bin/sh\n{version}\nexec {sys.executable} {headless.__file__} "{MODEL}" "$@"\n')
    program.chmod(0o755)
    options = ("--attempts", "1", "--idle-timeout", "5s", "--wait", "--json")
    with Fleet(None, "solo", env={"PATH": f"{program.parent}:{os.environ['PATH']}"}) as fleet:
        done = run(fleet["solo"], repo, ["Say !unknown.", "Say !unfinished."], *options, agents=f"{client}:2")
    assert done.code == FAILED, done.err
    first, second = done.json()["tasks"]
    assert (first["state"], first["answer"]) == ("unchecked", "!unknown")
    assert (second["state"], second["reason"], len(second["kept"])) == ("failed", "idle-timeout", 1)
    assert done.json()["usage"]["input_tokens"] == 2 * headless.TOKENS[0]


def test_an_untested_major_version_is_refused_on_every_route(tmp_path):
    repo = new_project(tmp_path)
    (program := tmp_path / "bin/claude").parent.mkdir()
    program.write_text(f'#!/bin/sh\n[ "$1" = --version ] && exec echo 3.0.0\ntouch {tmp_path}/started\n')
    program.chmod(0o755)
    with Fleet(None, "solo", env={"PATH": f"{program.parent}:{os.environ['PATH']}"}) as fleet:
        host = fleet["solo"]
        refusals = [host.cli("claude", "--detach"), host.cli("spawn", "claude")]
        refusals.append(run(host, repo, ["Work."], agents="claude"))
    for done in refusals:
        assert done.code != 0
        assert "claude 3.0.0 is a major version" in " ".join(done.err.split())
    assert not (tmp_path / "started").exists()
