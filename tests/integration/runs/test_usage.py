"""The permissions, tokens and quota of a run's agents."""

import shlex
import time

import msgspec
import pytest

from fleettrio.cli.runs.view import as_document
from fleettrio.integrations.harnesses.journal import Entry
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host import views
from fleettrio.runs.model import states
from fleettrio.runs.model.records import RunError, now_ms
from fleettrio.runs.model.rights import check_allowed
from fleettrio.runs.runner import attempts, trials
from fleettrio.runs.runner.agents import AgentError, Progress
from fleettrio.runs.runner.availability import Availability
from fleettrio.schema.runs import MAX_ALLOWED, Usage, Window
from tests.support.nights import DONE, Night


@pytest.fixture
def night(tmp_path, monkeypatch):
    return lambda *script, **options: Night(tmp_path, monkeypatch, [*script], **options)


def records(**fields):
    """Return the shell line with which an agent appends to its journal."""
    line = shlex.quote(msgspec.json.encode(Entry(**fields)).decode())
    return f'printf "%s\\n" {line} >> "../../${{PWD##*/}}.journal"'


def test_tokens_count_once_across_a_restart_a_repair_and_another_attempt(night):
    def spend(tokens, model="a"):
        return records(usage=Usage(tokens, 1, (model,)))

    script = [(spend(1), Progress()), ("false", None), (f"{spend(20)}; touch broken", DONE)]
    script += [(spend(300), Progress(failure="session-ended")), (f"{spend(4_000, 'b')}; touch a", DONE)]
    run = night(*script, tasks=1, check="! test -e broken")
    with pytest.raises(Exception, match="false"):
        run.work()
    run.slots = [attempts.Slot(run.paths, "", run.store, Repository(run.store.folder), run.store.run().agents[0])]
    run.work()
    assert (run.task().state, run.task().usage) == ("passed", Usage(4_321, 4, ("a", "b")))
    assert as_document(views.page(run.store, "box", 1, 2**20))["usage"]["input_tokens"] == 4_321
    assert [*run.store.folder.glob("*.journal")] == []


def test_a_denial_is_masked(night):
    line = records(denied="Bash\ncommand: ruff check --key=s3cr3t-0f-the-sh0p && make test")
    run = night((f"{line}; touch a", DONE), check="make test || true", files={".env": "K=s3cr3t-0f-the-sh0p"})
    run.work()
    view = views.page(run.store, "box", 1, 2**20)
    assert ("s3cr3t" in view.tasks[0].denied[0], view.tasks[0].usage) == (False, None)


def test_a_reserve_holds_one_profile_until_its_window_resets_or_the_option_changes(night, monkeypatch):
    reset = now_ms() + 3_600_000
    quota = [Window(profile="claude", name="5h", used_percent=80, resets_at=reset)]
    script = [(f"{records(quota=quota)}; touch a", DONE), *[("touch b", DONE)] * 3]
    run = night(*script, tasks=4, profiles=("claude", "codex"), reserve=20)
    run.work(0)
    assert run.store.numbers("queued") == [2, 3, 4]
    assert run.slots[1].advance(run.availability)
    assert run.availability.stall() is None
    run.availability.report(run.slots[1].name, is_idle=True)
    assert run.availability.stall()[::2] == ("usage-limit", reset / 1_000)
    with monkeypatch.context() as later:
        later.setattr(attempts, "now_ms", lambda: reset)
        for _ in range(4):
            assert run.slots[0].advance(run.availability)
    run.work(0)
    assert run.store.numbers("queued") == [4]
    run.update(extra={"reserve": 19})
    run.work(0)
    assert run.store.numbers("queued") == []


def test_each_start_gets_the_present_rights_and_the_prompt_names_them(night):
    script = [("touch half", Progress(failure="error")), ("touch a", DONE)]
    run = night(*script, check="test -e a", base_check=False, models={"claude": "m"}, terminal=True)
    run.slots[0].advance(run.availability)
    run.update(extra={"allow": ["git push"], "write": ["/usr/share"]})
    run.work()
    assert [(each.prefixes, each.write, each.model, each.journal) for each in run.permits] == [
        ([], [], "m", ""),
        (["git push"], ["/usr/share"], "m", ""),
    ]
    assert ["only to this repository, /usr/share" in prompt for prompt in run.prompts] == [False, True]


def test_the_start_says_that_the_version_of_a_client_in_a_terminal_is_unknown(night, monkeypatch):
    run = night(("touch a", DONE), profiles=("claude", "codex"))
    monkeypatch.setattr(trials, "ask_version", lambda client, *_: "0.177.4" if client == "codex" else "")
    assert ["does not report its version" in agent.about for agent in run.finish().agents] == [True, False]


def test_a_task_that_never_reaches_its_agent_uses_no_attempt(night):
    run = night(("", Progress(is_delivered=False)), idle_timeout_s=1e-9, attempts=1)
    run.work()
    assert (run.task().state, run.store.task(1).attempt.outcome) == ("queued", "agent-start")


def test_a_task_waits_without_limit_for_a_place_among_the_agents_of_its_profile(night, monkeypatch):
    def refuse(_permit):
        raise AgentError("max", "box is at its limit of 1 claude agents")

    run = night(("touch a", DONE), attempts=1)
    with monkeypatch.context() as full:
        full.setattr(run.slots[0].agent, "start", refuse)
        full.setattr(run.slots[0].agent, "outage", lambda: "agent-limit")
        for _ in range(states.MAX_EXCUSED + 2):
            run.availability = Availability({run.slots[0].name: "claude"})
            run.work()
            assert (run.task().state, run.availability.stall().reason) == ("queued", "agent-limit")
    assert "at its limit" in run.availability.stall().detail
    run.availability = Availability({run.slots[0].name: "claude"})
    run.work()
    assert (run.task().state, run.task().attempts) == ("unchecked", 1)


def test_what_a_client_changes_as_it_starts_is_not_the_work_of_a_task(night):
    run = night((":", DONE), (":", DONE), ("touch a", DONE), tasks=2)
    agent = run.slots[0].agent
    agent.start = lambda _permit: (agent.cwd / "README.md").write_text("rewritten")
    run.work()
    assert (run.task(1).state, run.store.task(2).files) == ("no-change", ["a"])


def test_overage_that_is_allowed_during_a_usage_limit_starts_the_agent_again(night):
    run = night(("touch a", DONE))
    agent = run.slots[0].agent

    def allow_overage(*_):
        del agent.poll
        run.update(extra={"overage": True})
        return Progress(outage="usage-limit", until=now_ms() + 3_600_000)

    agent.poll = allow_overage
    run.work()
    assert run.availability.stall().until < time.time() + 60
    run.availability = Availability({run.slots[0].name: "claude"})
    run.work()
    assert ([each.overage for each in run.permits], run.task().attempts) == ([False, True], 1)


def test_overage_is_refused_if_no_client_can_report_it(night):
    with pytest.raises(RunError, match="--overage applies to none"):
        night(overage=True, terminal=True)


def test_too_many_or_too_long_commands_are_refused_in_plain_words():
    check_allowed(["a" * 256] * MAX_ALLOWED)
    for commands in (["a"] * (MAX_ALLOWED + 1), ["a" * 257]):
        with pytest.raises(RunError, match="--allow takes at most 64 commands"):
            check_allowed(commands)


def test_an_option_that_would_have_no_effect_is_refused(night):
    run = night()
    for extra in (
        {"allow": ["a | b"]},
        {"allow": ["a *"]},
        {"models": {"codex": "m"}},
        {"models": {"claude": "--x"}},
        {"terminal": True},
        {"verifier": "codex"},
    ):
        with pytest.raises(RunError):
            run.update(extra=extra)
        assert run.store.run().extra == type(run.store.run().extra)(settle=False, verify=False)
