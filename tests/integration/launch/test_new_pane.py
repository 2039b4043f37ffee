"""The pane created for a user outside tmux reports its program's exit, however late tmux notices it."""

from typing import TYPE_CHECKING

import psutil
import pytest
import trio

from fleettrio._util.processes import is_running
from fleettrio.cli.common import panes
from fleettrio.cli.common.panes import NewPane
from fleettrio.panes.tmux_server import PrivateTmuxServer
from fleettrio.testing.waiting import wait_until

if TYPE_CHECKING:
    from tests.integration.launch.conftest import LaunchHost


class _SlowServer(PrivateTmuxServer):
    """A server that notices a program's exit only on the third query."""

    queries = 0

    async def exit_code(self, pane: str) -> int | None:
        self.queries += 1
        return await super().exit_code(pane) if self.queries > 2 else None


@pytest.mark.parametrize("server", [PrivateTmuxServer, _SlowServer])
def test_exit_code_and_output_are_reported_even_if_tmux_notices_the_exit_late(
    host: LaunchHost,
    tmp_path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    server: type[PrivateTmuxServer],
) -> None:
    for variable, value in host.env.items():
        monkeypatch.setenv(variable, value)
    monkeypatch.setattr(panes, PrivateTmuxServer.__name__, server)
    # tmux can discard output that is written just before the exit, so exit only once it is on the screen.
    release = tmp_path / "release"
    pane = NewPane("o", [host.script(f"echo final output; until [ -e {release} ]; do sleep 0.02; done; exit 7")])
    wait_until("tmux has read the output", lambda: trio.run(pane._server.last_lines, pane._pane.pane, 1))
    release.touch()
    wait_until("the process has exited", lambda: pane.has_exited)
    assert pane.show() == 7
    stderr = capfd.readouterr().err
    assert "final output" in stderr
    assert pane.attach_command not in stderr


def test_harness_that_outlasts_the_wait_keeps_its_last_screen(host, tmp_path, monkeypatch, capfd):
    for variable, value in host.env.items():
        monkeypatch.setenv(variable, value)
    monkeypatch.setattr(panes, "_START_S", -1)
    release = tmp_path / "release"
    pane = NewPane("o", [host.script(f"echo final output; until [ -e {release} ]; do sleep 0.02; done; exit 7")])
    pane.wait_started("pi", after="attached")
    assert "warning:" in capfd.readouterr().err
    wait_until("tmux has read the output", lambda: trio.run(pane._server.last_lines, pane._pane.pane, 1))
    release.touch()
    wait_until("the process has exited", lambda: pane.has_exited)
    assert pane.close() == ("final output",)


def test_pane_has_the_pipe_that_makes_tmux_read_its_last_output_and_leaves_no_process(host, monkeypatch):
    for variable, value in host.env.items():
        monkeypatch.setenv(variable, value)
    pane = NewPane("o", ["sleep", "600"])
    server = psutil.Process(pane._pane.pid).parent()
    started = [child.pid for child in server.children()]
    other = NewPane("other", ["sleep", "600"])  # keeps the server running
    assert trio.run(pane._server._run, "list-panes", "-a", "-F", "#{pane_pipe}").stdout.split() == [b"1", b"1"]
    pane.close()
    wait_until("its processes have ended", lambda: not any(map(is_running, started)))
    other.close()
