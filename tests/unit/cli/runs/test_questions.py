"""The operator answers each first-run question of a run once, and nothing is approved without them."""

import sys
from types import SimpleNamespace

import click
import pytest

from fleettrio.cli.common.output import ProgressLine
from fleettrio.cli.runs.questions import Questions
from fleettrio.schema.steering import DialogView

TEXTS = {"a-1": "Trust /checkouts/a-1?", "a-2": "Trust /checkouts/a\n-2?", "a-3": "Run the hooks in /checkouts/a-3?"}


@pytest.mark.parametrize(("has_terminal", "expected"), [(True, ["approve", "approve", "deny"]), (False, [])])
def test_only_the_same_question_shares_an_answer(monkeypatch, capsys, has_terminal, expected):
    answers = iter([True, False])
    monkeypatch.setattr(click, "confirm", lambda *_, **__: next(answers))
    for stream in (sys.stdin, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: has_terminal)
    methods = []

    def call(method, params):
        methods.append(method)
        return SimpleNamespace(dialog=DialogView(request="r1", text=TEXTS[params.agent.removesuffix("@box")]))

    questions = Questions(SimpleNamespace(call=call, line=ProgressLine()), "box", may_ask=True)
    for name in [*TEXTS] * 2:
        questions.pass_on(name)
    assert [method for method in methods if method != "peek"] == expected
    assert capsys.readouterr().err.count("fleettrio approve a-2@box --request r1") == (not has_terminal)
