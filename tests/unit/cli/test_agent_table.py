"""The table of `list` on a narrow terminal."""

import sys

import click

from fleettrio.cli.agents.roster_view import _print_agents
from fleettrio.schema import AgentView, Unavailable


def test_state_is_whole_at_80_columns(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    agent = AgentView(
        gid="g",
        name="worker1",
        host="laptop",
        address="worker1@laptop",
        role="worker",
        takes="push",
        groups=[],
        status="blocked",
        since=1,
        harness="claude",
        path="tmux",
        wakes=True,
        waiting=0,
        full=False,
        unavailable=Unavailable("usage-limit", "", None),
    )
    _print_agents([agent])
    shown = click.unstyle(capsys.readouterr().out)
    assert ("blocked (usage-limit)" in shown, max(map(len, shown.splitlines())) <= 80) == (True, True), shown
