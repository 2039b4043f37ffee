"""A machine without tmux, and a terminal that tmux does not know."""

import os
import shlex
import shutil
import tempfile

import pytest
import trio

from fleettrio.cli.common.panes import NewPane
from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.deploy.downloads.child import Reporter
from fleettrio.deploy.downloads.tmux import ensure_tmux
from fleettrio.panes.tmux_program import tmux_program, with_known_terminal
from fleettrio.panes.tmux_server import PrivateTmuxServer


def test_missing_tmux_is_downloaded_once_and_a_running_daemon_finds_it(tmp_path, monkeypatch):
    real = shutil.which("tmux")

    def install(prefix, *_, **__):
        (prefix / "bin").mkdir(parents=True)
        (prefix / "bin/tmux").symlink_to(real)

    monkeypatch.setattr("fleettrio.deploy.downloads.tmux.install_packages", install)
    for name in ("HOME", "FLEETTRIO_HOME", "PATH"):
        monkeypatch.setenv(name, str(tmp_path / "a home"))
    with tempfile.TemporaryDirectory() as sockets:
        monkeypatch.setenv("TMUX_TMPDIR", sockets)
        daemons = PrivateTmuxServer(server_name(resolve_paths(os.environ)), {})
        pane = NewPane("agent", ["/bin/cat"])
        try:
            assert [each.pid for each in trio.run(daemons.panes)] == [pane.pid]
        finally:
            pane.close()
    assert ensure_tmux(Reporter(pytest.fail, pytest.fail)) in shlex.split(pane.attach_command)
    assert tmux_program({"PATH": os.path.dirname(real)}) == "tmux"


@pytest.mark.parametrize(("given", "used"), [("vt100", "vt100"), ("xterm-unheard-of", "xterm-256color")])
def test_only_an_unknown_terminal_is_replaced(given, used):
    assert with_known_terminal({**os.environ, "TERM": given})["TERM"] == used
