from types import SimpleNamespace

import pytest

from fleettrio._util.environment import OPERATOR_PANE, agent_path
from fleettrio.daemon.socket.auth import terminals
from fleettrio.daemon.socket.auth.callers import AGENT_PANE

PLAIN = {"PATH": "/bin", "TMUX_PANE": "%1"}


@pytest.mark.parametrize(
    ("server", "shell", "caller", "doubt"),
    [
        ("private", {}, {OPERATOR_PANE: "1"}, ""),
        ("private", {}, PLAIN, AGENT_PANE),
        ("private", PLAIN, {OPERATOR_PANE: "1"}, AGENT_PANE),
        ("default", {}, PLAIN, ""),
        ("default", {}, PLAIN | agent_path(PLAIN), AGENT_PANE),
    ],
)
def test_a_pane_whose_shell_hides_its_environment_is_judged_by_a_descendant(monkeypatch, server, shell, caller, doubt):
    monkeypatch.setattr(terminals, "environment_of", [caller, shell].__getitem__)
    commands = [(), (), ("tmux", "-L", server)]
    ancestors = tuple(SimpleNamespace(pid=pid, tmux=tmux, tty="") for pid, tmux in enumerate(commands))
    assert terminals.terminal_doubt("private", ancestors, True) == doubt
