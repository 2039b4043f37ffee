"""The pager is git's, and only for a terminal."""

import sys

import pytest

from fleettrio.cli.common.pager import page


@pytest.mark.parametrize(
    ("is_terminal", "env", "configured", "shown"),
    [
        (False, {"GIT_PAGER": "sed s/^/git:/"}, None, "text\n"),
        (True, {"GIT_PAGER": "sed s/^/git:/"}, "sed s/^/core:/", "git:text\n"),
        (True, {}, "sed s/^/core:/", "core:text\n"),
        (True, {}, None, "FRX:text\n"),
        (True, {}, "", "text\n"),
        (True, {"TERM": "dumb"}, None, "text\n"),
        (True, {}, "missing-pager", "text\n"),
    ],
)
def test_the_choice_of_pager(capfd, monkeypatch, is_terminal, env, configured, shown):
    for name in ("GIT_PAGER", "LESS"):
        monkeypatch.delenv(name, raising=False)
    for name, value in {"TERM": "xterm", "PAGER": 'sed "s/^/$LESS:/"', **env}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    page("text\n", configured)
    assert capfd.readouterr().out == shown
