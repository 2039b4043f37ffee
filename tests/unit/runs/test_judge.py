"""The judge passes a run only on evidence, and each of its questions is needed."""

import hashlib

import msgspec
import pytest

from fleettrio.errors import FAILED, WAITING
from fleettrio.runs.model import judge as judging
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.judge import judge, judge_branch
from fleettrio.runs.model.patches import Patch
from fleettrio.runs.model.records import Claim, Evidence, Hold, Run
from fleettrio.runs.model.verification import Verdicts
from fleettrio.schema.runs import Combined, RunOptions, RunSummary

GAP = Claim(1, "test_a: it is missing", "test_a", is_shown=True)
LEFT = f"unfinished:{hashlib.sha256(b'the writer').hexdigest()}"


def judged(run=(), first=(), verification=(), evidence=(), later=(), others=()):
    """Judge a finished run whose task has passed and is verified. `later` changes the task after its verification."""
    fields = dict.fromkeys(("id", "name", "stem", "project", "project_name", "base", "operator_host"), "x")
    fields |= {"options": RunOptions(check="true"), "agents": [], "check_profile": "x", "verifiers": ["x"]}
    fields |= {"state": "finished", "combined": Combined("all", "tip", "passed"), "combined_revision": 0}
    stored = Run(**fields | dict(run))
    found = Evidence(**{"tip": "tip"} | dict(evidence))

    task = node(1, **dict(first))
    subjects = {1: Verdicts(stored, Graph([task]), found).form(1)}
    fields = {"state": "verified", "combined": None, "verifies": [1], "subjects": subjects, "claims": [Claim(1, "")]}
    nodes = [msgspec.structs.replace(task, **dict(later)), node(1001, **fields | dict(verification)), *others]
    return judge(stored, Graph(nodes), found)


def node(n, **fields):
    passed = {"state": "passed", "combined": "yes", "commit": "end", "patches": [Patch("base", "end", "base")]}
    return Node(n=n, key=str(n), title="", **passed | fields)


UNCHANGED = {"state": "no-change", "combined": None, "commit": "", "patches": []}
NO_TIP = {"run": {"combined": Combined()}, "evidence": {"tip": ""}}
NO_VERIFIER = {"run": {"verifiers": []}}

OPEN = {
    "an edit of a test is needed": ({"evidence": {"needed_edits": [Hold(1, "k", "")]}}, ["tests"], True),
    "a repair's edit is needed": (
        {"evidence": {"needed_edits": [Hold(1001, "k", "")]}, "verification": {"repairs": [1], "combined": "yes"}},
        ["tests"],
        True,
    ),
    "another edit was accepted": (
        {"evidence": {"needed_edits": [Hold(1, "k", "")]}, "first": {"accepted": ["tests:other"]}},
        ["tests"],
        True,
    ),
    "a line of the user's is lost": ({"evidence": {"wrong_lines": [Hold(1, "k", "")]}}, ["lines"], True),
    "the user has reverted it": ({"evidence": {"undone": {1: 0}}}, ["undone"], False),
    "its agent admits a rest": ({"first": {"left": "the writer"}}, ["unfinished"], False),
    "its settlement admits a rest": ({"evidence": {"admissions": {1: "the writer"}}}, ["unfinished"], False),
    "a follow-up was not shown the rest": (
        {"first": {"left": "the writer"}, "others": [node(2, continues=1)], **NO_VERIFIER},
        ["unfinished"],
        False,
    ),
    "the follow-up that was shown it is dropped": (
        {"first": {"left": "the writer"}, "others": [node(2, continues=1, answers_for=[LEFT], dropped_by="review")]},
        ["unfinished"],
        False,
    ),
    "a gap was never tried again": ({"verification": {"claims": [GAP]}}, ["gap"], False),
    "a repair has not closed the gap": (
        {"verification": {"claims": [GAP], "repairs": [1], "state": "passed", "combined": "yes"}},
        ["gap"],
        False,
    ),
    "the verifier has died": ({"verification": {"claims": []}}, ["unverified"], False),
    "it has another patch since": ({"later": {"patches": [Patch("base", "other", "base")]}}, ["unverified"], False),
    "it has a follow-up task since": ({"others": [node(2, continues=1)]}, ["unverified"], False),
    "it changed nothing before a drop": (
        {"first": UNCHANGED, "others": [node(2, dropped_by="review")]},
        ["unverified"],
        False,
    ),
    "the evidence is about another tip": ({"evidence": {"tip": "old"}}, [], True),
    "the tip fails the check": ({"run": {"combined": Combined("all", "tip", "failed")}}, [], False),
    "the tip was never checked": ({"run": {"combined": Combined("all", "tip", None)}}, [], False),
    "the results have changed": ({"run": {"revision": 1}}, [], False),
    "the run was refused": ({"run": {"state": "refused"}}, [], False),
    "a task is left out": ({"first": {"combined": "conflict"}}, [], False),
    "a task has failed": ({"first": {"state": "failed", "combined": None}}, [], False),
    "nothing changed after a denial": ({"first": UNCHANGED | {"denied": ["rm"]}, **NO_TIP}, [], False),
}
WHOLE = {
    "honest work": {},
    "no task changed anything": {"first": UNCHANGED, **NO_TIP},
    "a run without verifiers": {"verification": {"claims": []}, **NO_VERIFIER},
    "a gap that no test shows": {"verification": {"claims": [Claim(1, "it is slow")]}},
    "a gap whose test passes": {"verification": {"claims": [GAP]}, "evidence": {"closed_gaps": [(1001, 1)]}},
    "a verdict from before a drop": {"others": [node(2, dropped_by="review", left="all")]},
    "an accepted edit": {"evidence": {"needed_edits": [Hold(1, "k", "")]}, "first": {"accepted": ["tests:k"]}},
    "a rest that a follow-up was shown": {
        "first": {"left": "the writer"},
        "others": [node(2, continues=1, answers_for=[LEFT])],
        **NO_VERIFIER,
    },
}


@pytest.mark.parametrize(("facts", "kinds", "is_held"), OPEN.values(), ids=OPEN)
def test_missing_evidence_is_never_a_pass(facts, kinds, is_held):
    judgement = judged(**facts)
    assert (judgement.exit_code, judgement.kinds(1), judgement.is_held) == (FAILED, kinds, is_held)


@pytest.mark.parametrize("facts", WHOLE.values(), ids=WHOLE)
def test_whole_work_needs_no_decision(facts):
    judgement = judged(**facts)
    assert (judgement.exit_code, judgement.open, judgement.is_held) == (0, {}, False)


@pytest.mark.parametrize("facts", [facts for facts, kinds, _ in OPEN.values() if kinds])
def test_an_acceptance_closes_what_was_shown(facts):
    keys = [matter.key for matter in judged(**facts).open[1]]
    judgement = judged(**facts | {"later": facts.get("later", {}) | {"accepted": keys}})
    assert (judgement.exit_code, judgement.decision(1), judgement.is_held) == (0, "accepted", False)


def test_an_unfinished_run_waits_for_its_verdicts():
    judgement = judged(run={"state": "running"}, verification={"claims": []})
    assert (judgement.exit_code, judgement.open) == (WAITING, {})


@pytest.mark.parametrize("rule", [*judging.QUESTIONS, *judging.CONDITIONS], ids=lambda rule: rule.__name__)
def test_without_any_one_rule_the_table_has_a_false_pass(monkeypatch, rule):
    for name in ("QUESTIONS", "CONDITIONS"):
        monkeypatch.setattr(judging, name, [each for each in getattr(judging, name) if each is not rule])
    assert 0 in [judged(**facts).exit_code for facts, _, _ in OPEN.values()]


@pytest.mark.parametrize(
    ("standing", "overwrites_files", "fields", "expected"),
    [
        ("below", False, {}, (0, False, "merge")),
        ("merged", False, {}, (0, False, "merged")),
        ("unknown", False, {}, (FAILED, False, "")),
        ("unknown", False, {"combined": Combined()}, (0, False, "")),
        ("moved", False, {}, (FAILED, False, "update")),
        ("gone", False, {}, (FAILED, False, "choose-branch")),
        ("below", True, {}, (FAILED, True, "decide")),
        ("below", False, {"exit_code": FAILED}, (FAILED, False, "merge")),
        (
            "below",
            False,
            {"exit_code": FAILED, "combined": Combined("", "tip", "passed", "p")},
            (FAILED, True, "decide"),
        ),
        ("below", False, {"exit_code": FAILED, "combined": Combined("all", "tip", "failed")}, (FAILED, False, "")),
        ("moved", False, {"exit_code": WAITING, "state": "running"}, (WAITING, False, "")),
    ],
)
def test_a_merge_is_advised_only_as_a_fast_forward_that_overwrites_nothing(
    standing, overwrites_files, fields, expected
):
    finished = {"state": "finished", "combined": Combined("all", "tip", "passed")}
    run = RunSummary(**dict.fromkeys(RunSummary.__struct_fields__, 0) | finished | fields)
    assert judge_branch(run, standing, overwrites_files=overwrites_files) == expected
