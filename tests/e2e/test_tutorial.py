"""Run the commands of the README, the tutorial and the guides as printed, and check their output."""

import json
import re
import time
from pathlib import Path

import pytest

from fleettrio.testing.agents.failures import LOGIN, USAGE_LIMIT, Failure
from fleettrio.testing.agents.room import SOURCE
from tests.e2e import tutorial
from tests.e2e.network import two_machines
from tests.e2e.tutorial import install_fake_harness, output_matches, parse_blocks, run_page
from tests.support.ssh import guides

ROOT = Path(__file__).resolve().parents[2]
README, TUTORIAL = ((ROOT / name).read_text("utf-8") for name in ("README.md", "docs/tutorial.md"))
DELEGATE, POOLS, CONNECT = (
    (ROOT / f"docs/how-to/{name}.md").read_text("utf-8") for name in ("delegate", "pools", "connect")
)


def laptop_and_box(host_name, install=None):
    sshd = "SetEnv FLEETTRIO_CLIENTS_TOOLS_WAIT_S=0"  # the fake agents load no MCP tools
    return guides.laptop_and_box(host_name, install or install_reviewers, sshd)


def install_reviewers(machine):
    for harness in ("claude", "codex"):
        install_fake_harness(machine, harness, SOURCE, Path(__file__).with_name("reviewer.py"))


@pytest.fixture
def desk():
    with two_machines() as found:
        yield found["desk"]


def test_tutorial_commands_print_the_documented_output():
    with laptop_and_box("Anns-ThinkPad") as machines:
        assert {block.machine for block in parse_blocks(TUTORIAL)} == set(machines)
        run_page(TUTORIAL, machines)


def test_readme_commands_work_and_the_tutorial_can_follow_them():
    assert "fleettrio connect box\n" in [block.script for block in parse_blocks(README)]
    with laptop_and_box("laptop") as machines:
        run_page(README, machines)
        run_page(TUTORIAL, machines, compares=False)


def test_readme_shows_the_call_and_frame_that_the_guide_checks():
    samples = re.findall(r"(?ms)^```(?:json\n|text\n\[fleettrio).*?^```$", README)
    assert len(samples) == 2
    assert all(sample in DELEGATE for sample in samples)


def test_a_machine_connects_as_the_guide_shows():
    with laptop_and_box("laptop") as machines:
        run_page(CONNECT, machines)
        results = map(json.loads, (machines["box"].home / "results.ndjson").read_text().splitlines())
        assert [reply["text"] for result in results for reply in result["replies"]] == ["box", "box"]


def test_a_team_runs_as_the_guide_shows():
    def install(machine):
        for harness in ("claude", "codex"):
            install_fake_harness(machine, harness, SOURCE, Path(__file__).with_name("team_member.py"))

    with laptop_and_box("laptop", install) as machines:
        guides.run_team_guide(machines)
        with machines["laptop"].new_terminal(TERM="xterm") as terminal:
            terminal.run("fleettrio peek blog-review@box --terminal", leave="stand-in agent")


def enter_project(desk):
    desk.run(
        "git init --quiet project; cd project; echo 'x = 1' > a.py; git add a.py\n"
        "git -c user.name=Ann -c user.email=ann@example.org commit --quiet -m Start; echo 'x == None' >> a.py"
    )
    desk.env["START"] = "project"


def test_batches_finish_as_the_guide_shows(desk, monkeypatch):
    shortened = (r'"(msg_id|gid|hint)":"[^"]*"', r"\1")
    monkeypatch.setattr(tutorial, "VOLATILE_PATTERNS", (shortened, *tutorial.VOLATILE_PATTERNS))
    enter_project(desk)
    for harness in ("claude", "codex"):
        install_fake_harness(desk, harness, SOURCE, Path(__file__).with_name("pool_member.py"))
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


def test_agents_delegate_as_the_guide_shows(desk):
    enter_project(desk)
    desk.env["FLEETTRIO_CLIENTS_TOOLS_WAIT_S"] = "60"
    for harness in ("claude", "codex"):
        install_fake_harness(desk, harness, SOURCE, Path(__file__).with_name("delegator.py"), connects=True)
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


@pytest.mark.parametrize(
    ("page", "expected"),
    [
        (README, ["make", "python3"]),
        (TUTORIAL, ["python3"]),
        (DELEGATE, []),
        (POOLS, []),
        (CONNECT, []),
        (guides.TEAM, []),
    ],
    ids=range(6),
)
def test_every_block_is_run_except_for_the_installation_and_make(page, expected):
    assert re.findall(r"(?<!-->\n)```(?:sh|console)\n(\S+)", page) == expected
