"""Set-up and checks are never the operator of their own daemon, but can be that of another."""

import json
import os
import sys
from unittest import mock

import pytest

from fleettrio.cli.admin.lifecycle import daemon_environment
from fleettrio.cli.common.operator import require_operator
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import ConfigError
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.teams import new_project
from tests.support.in_process import InProcessFleet
from tests.support.runs import CHECK, profile, run

PROBE = """
import fcntl, json, os, pathlib, sys, termios, time
from fleettrio.client.connection import Client

def is_operator(socket, token):
    with Client.connect(pathlib.Path(socket), token) as client:
        return client.welcome.is_person

def probe(how):
    os.setsid()
    fcntl.ioctl(os.openpty()[1], termios.TIOCSCTTY, 0)
    homes = json.loads((folder / "homes").read_text())
    found = {name: [is_operator(socket, ""), is_operator(socket, token)] for name, (socket, token) in homes.items()}
    (folder / f"{how}.part").write_text(json.dumps(found))
    (folder / f"{how}.part").rename(folder / how)
    os._exit(0)

folder = pathlib.Path(sys.argv[0]).parent
if sys.argv[1:]:
    probe("erased")
os.system(f"env -i {sys.executable} {sys.argv[0]} erased; true")
done, running = os.pipe()
if os.fork() == 0:
    parent = os.getpid()
    if os.fork() == 0:
        while os.getppid() == parent:
            time.sleep(0.01)
        probe("detached")
    os._exit(0)
os.close(running)
os.read(done, 1)
"""


@pytest.fixture
def fleet(tmp_path):
    (tmp_path / "probe.py").write_text(PROBE)
    setup = f'setup = "{sys.executable} {tmp_path}/probe.py"\n'
    with InProcessFleet("own", "other", standalone=True, more=profile("scripted") + profile("built") + setup) as fleet:
        homes = {host.name: (str(host.paths.socket), host.operator_token) for host in fleet}
        (tmp_path / "homes").write_text(json.dumps(homes))
        yield fleet


@pytest.mark.parametrize("command", ["run", "spawn"])
def test_neither_a_terminal_nor_the_token_makes_a_command_the_operator(fleet, tmp_path, command):
    repo = new_project(tmp_path)
    if command == "run":
        check = f"{sys.executable} {tmp_path}/probe.py; {CHECK}"
        done = run(fleet["own"], repo, ["DO: true"], "--check", check, "--write", str(fleet["other"].paths.socket))
    else:
        done = fleet["own"].cli("spawn", "built", "--worktree", "--cwd", str(repo.folder))
    assert done.code == 0, done.err
    wait_until("the command has run", (tmp_path / "detached").exists)
    for how in ("erased", "detached"):
        assert json.loads((tmp_path / how).read_text()) == {"own": [False, False], "other": [True, True]}


def test_the_mark_counts_without_a_daemon_and_does_not_pass_to_one(tmp_path):
    own, other = ({"FLEETTRIO_HOME": str(tmp_path / name)} for name in "ab")
    mark = {resolve_paths(own).command_mark: "1"}
    with mock.patch.dict(os.environ, other | mark, clear=True):
        require_operator(resolve_paths(other))
    with mock.patch.dict(os.environ, own | mark, clear=True), pytest.raises(ConfigError):
        require_operator(resolve_paths(own))
    assert daemon_environment(own | mark) == own
