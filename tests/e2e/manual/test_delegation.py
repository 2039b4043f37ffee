"""Run the guides to pools and delegation as printed, and check their output."""

import json
import re
import time
from pathlib import Path

import pytest

from fleettrio.testing.agents.failures import LOGIN, USAGE_LIMIT, Failure
from fleettrio.testing.agents.room import SOURCE
from tests.e2e import tutorial
from tests.e2e.network import two_machines
from tests.e2e.tutorial import install_fake_harness, output_matches, run_page

E2E = Path(__file__).resolve().parents[1]
DELEGATE = (E2E.parents[1] / "docs/how-to/delegate.md").read_text("utf-8")
POOLS = (E2E.parents[1] / "docs/how-to/pools.md").read_text("utf-8")


@pytest.fixture
def desk():
    with two_machines() as found:
        yield found["desk"]


def enter_project(desk):
    desk.run(
        "git init --quiet project; cd project; echo 'x = 1' > a.py; git add a.py\n"
        "git -c user.name=Ann -c user.email=ann@example.org commit --quiet -m Start; echo 'x == None' >> a.py"
    )
    desk.env["START"] = "project"


@pytest.mark.release
def test_batches_finish_as_the_guide_shows(desk, monkeypatch):
    shortened = (r'"(msg_id|gid|hint)":"[^"]*"', r"\1")
    monkeypatch.setattr(tutorial, "VOLATILE_PATTERNS", (shortened, *tutorial.VOLATILE_PATTERNS))
    enter_project(desk)
    for harness in ("claude", "codex"):
        install_fake_harness(desk, harness, SOURCE, E2E / "pool_member.py")
    failures = {
        "--key tuesday\n": {"w1": Failure(USAGE_LIMIT, int(time.time()) + 3_600), "w2": Failure(LOGIN)},
        "resume w1": {},
        "--attempts": {"w2": Failure()},
        "--fresh": {},
    }

    def prepare(block):
        for text in [text for text in failures if text in block.script]:
            for name in ("w1", "w2"):
                (desk.home / name).unlink(missing_ok=True)
            for name, failure in failures.pop(text).items():
                (desk.home / name).write_text(failure.directive)

    run_page(POOLS, {"desk": desk}, prepare=prepare)

    assert not failures
    results = map(json.loads, (desk.home / "project/results.ndjson").read_text().splitlines())
    assert sorted((result["line"], len(result["replies"])) for result in results) == [(1, 1), (2, 1), (3, 1)]


@pytest.mark.release
def test_agents_delegate_as_the_guide_shows(desk):
    enter_project(desk)
    desk.env["FLEETTRIO_CLIENTS_TOOLS_WAIT_S"] = "60"
    for harness in ("claude", "codex"):
        install_fake_harness(desk, harness, SOURCE, E2E / "delegator.py", connects=True)
    before = {"Collect the result later": "tested", "When an agent fails": "outage"}

    for section in DELEGATE.split("\n## "):
        if file := before.pop(section.partition("\n")[0], None):
            (desk.home / file).touch()
        run_page(section, {"desk": desk})

    assert not before
    assert "is None" in (desk.home / "project/a.py").read_text()
    agents = {agent["name"]: agent["pid"] for agent in json.loads(desk.run("fleettrio list --json"))["agents"]}
    for what, name, sample in re.findall(r"(?ms)^<!-- (sees|calls): (\w+) -->\n```\w+\n(.*?)^```$", DELEGATE):
        events = map(json.loads, (desk.home / f"agent-{agents[name]}.jsonl").read_text("utf-8").splitlines())
        texts = [event.get("text" if what == "sees" else "err", "") for event in events]
        texts = [re.sub(r"</?task-notification>\n?", "", re.sub(r"\d+ \w+ old", "just now", text)) for text in texts]
        assert any(output_matches(sample, text) for text in texts), (sample, texts)
