"""The environment inherited by programs in the private tmux server and by an automatically started daemon."""

import os
import shutil
from pathlib import Path

import pytest

from fleettrio.cli.admin.lifecycle import daemon_environment
from fleettrio.environment import decode_environment, login_environment
from fleettrio.panes.tmux_server import PrivateTmuxServer
from fleettrio.testing.agents.room import until


async def start(host, name, env, *arguments):
    """Start a shell and return its directory in /proc."""
    server = PrivateTmuxServer(host.launcher.server, host.env | env)
    argv = ["/bin/sh", "-c", f": >{name}; read x", *arguments]
    pane = await server.start(name, name, argv, str(host.work), host.env | env)
    await until("the shell is running", (host.work / name).exists)
    return Path(f"/proc/{pane.pid}")


async def test_a_pane_inherits_nothing_from_an_earlier_one(host):
    host.env["SHELL"] = "/bin/sh"
    own = {"API_KEY": "first-only", "XDG_X": "first-only", "PATH": f"/first-only:{os.environ['PATH']}"}
    own["SHELL"] = shutil.which("bash")
    first, second = await start(host, "a", own), await start(host, "b", {})
    assert own.items() <= decode_environment((first / "environ").read_bytes()).items()
    assert b"first-only" not in (second / "environ").read_bytes()
    env = decode_environment((second / "environ").read_bytes())
    assert env["SHELL"] == "/bin/sh"
    server = Path("/proc", env["TMUX"].split(",")[1])
    assert b"API_KEY" not in (server / "environ").read_bytes() + (server / "cmdline").read_bytes()
    assert (server / "cwd").readlink() == Path("/")


async def test_large_and_unusual_arguments_and_variables_arrive_exactly(host):
    odd = os.fsdecode(bytes(range(1, 256)))
    arguments = [odd * 400, ";", "a;", "", "~", "#{pane_id}", "$HOME", "{", "%if"]
    env = {f"A_VARIABLE_WITH_A_LONG_NAME_{n}": "#{pid};" for n in range(1000)} | {"LARGE": odd * 100}
    process = await start(host, "a", env, *arguments)
    assert os.fsdecode((process / "cmdline").read_bytes()).split("\0")[3:-1] == arguments
    assert env.items() <= decode_environment((process / "environ").read_bytes()).items()


@pytest.mark.parametrize(
    ("ending", "expected"), [("echo hello", "yes"), ("case $- in *i*) exit 1;; esac", "yes"), ("exit 1", None)]
)
def test_the_login_environment_comes_from_the_shell_profile(tmp_path, ending, expected):
    (tmp_path / ".profile").write_text(f"export FROM_PROFILE=yes FLEETTRIO_HOME=/other\n{ending}\n")
    caller = {"HOME": str(tmp_path), "SHELL": "/bin/sh", "FLEETTRIO_HOME": "/h", "FLEETTRIO_TOKEN": "caller-only"}
    caller |= {"API_KEY": "caller-only", "PATH": f"/caller-only:{os.environ['PATH']}"}
    env = daemon_environment(login_environment(caller))
    assert (env.get("FROM_PROFILE"), env["FLEETTRIO_HOME"]) == (expected, "/h")
    assert "caller-only" not in str(env)
    assert shutil.which("tmux", path=env["PATH"])
