"""The working tree finishes a run that a release has begun."""

import os
import signal

import pytest

from fleettrio import __version__
from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import since, version_of
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK, PROFILE, changed, review, run


def states(report):
    return [task["state"] for task in report["tasks"]]


@since("0.5", all_in_ci=True)
@pytest.mark.parametrize("is_power_cut", [False, True], ids=["restart", "power cut"])
def test_unfinished_run_continues_after_an_upgrade(released, current, tmp_path, is_power_cut):
    repo = new_project(tmp_path)
    agent = tmp_path / "agent"
    held = f"touch half; echo $$ > {agent}; until test -e {tmp_path}/go; do sleep 0.2; done; mv half c"
    lines = ["touch a", "touch broken b", held, "touch d"]
    tasks = [f"DO: echo {number} >> {tmp_path}/ran; {line}" for number, line in enumerate(lines, 1)]
    with Fleet(None, "desk", more=PROFILE, env={"PYTHONPATH": str(released)}) as fleet:
        host = fleet["desk"]
        assert host.status().version == version_of(released)
        try:
            started = run(host, repo, tasks, "--check", CHECK)
            assert started.code == 0, started.err
            pid = int(wait_until("the third task is under way", lambda: agent.exists() and agent.read_text(), 300))
            _, stored = review(host, repo)
            assert (stored["finished"], states(stored)) == (False, ["passed", "check-failed", "working", "queued"])
            passed = repo.git("rev-parse", stored["tasks"][0]["branch"])

            if is_power_cut:
                host.kill()
                os.kill(pid, signal.SIGKILL)
            else:
                host.stop()
            host.env["PYTHONPATH"] = str(current)
            host.up()
            assert host.status().version == __version__
        finally:
            (tmp_path / "go").touch()

        code, report = review(host, repo, "--wait")
        assert (code, states(report)) == (FAILED, ["passed", "check-failed", "passed", "passed"])
        assert repo.git("rev-parse", report["tasks"][0]["branch"]) == passed
        assert sorted((tmp_path / "ran").read_text().split()) == list("12334" if is_power_cut else "1234")
        assert [changed(repo, "main", ref) for ref in report["tasks"][2]["kept"]] == [["half"]] * is_power_cut
        assert changed(repo, "main", "run/tasks/all") == ["a", "c", "d"]

        host.cli("review", "2", "--again", "DO: rm broken", cwd=repo.folder)
        code, report = review(host, repo, "--wait")
        assert (code, report["combined"]["check"]) == (0, "passed")
        assert changed(repo, "main", "run/tasks/all") == ["a", "b", "c", "d"]
