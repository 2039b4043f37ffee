"""The environment inherited by programs in the private tmux server and by an automatically started daemon."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from fleettrio._util.environment import decode_environment, encode_environment
from fleettrio.cli.admin.lifecycle import daemon_environment
from fleettrio.core.model.rows import Entity
from fleettrio.panes.tmux import TmuxError
from fleettrio.panes.tmux_server import PrivateTmuxServer
from fleettrio.testing.agents.room import until
from fleettrio.transports.client_program import client_environment
from fleettrio.transports.environments import Environments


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


async def test_a_pane_never_starts_in_a_substitute_directory(host):
    server = PrivateTmuxServer(host.launcher.server, host.env)
    argv = ["/bin/sh", "-c", f"pwd -P >{host.work}/tmp; mv {host.work}/tmp {host.work}/cwd; read x"]
    folder = host.work / "#[a]#{b}"
    with pytest.raises(TmuxError):
        await server.start("a", "a", argv, str(folder), host.env)
    assert await server.panes() == ()
    folder.mkdir()
    await server.start("a", "a", argv, str(folder), host.env)
    await until("the shell is running", (host.work / "cwd").exists)
    assert (host.work / "cwd").read_text() == f"{folder}\n"


def test_secrets_reach_the_daemon_but_no_transport(host):
    secrets = dict.fromkeys(("FLEETTRIO_BROKER_URIS", "FLEETTRIO_COORDINATOR_URIS", "FLEETTRIO_RENDEZVOUS_PREFIX"), "x")
    env = daemon_environment(secrets | {"API_KEY": "own"})
    assert secrets.items() <= env.items()
    for attached_with in (b"", encode_environment(env)):
        assert Environments(host.paths, env).resolve("stream", attached_with) == {"API_KEY": "own"}


def test_the_environment_of_a_sandboxed_client_does_not_select_what_the_daemon_runs():
    script = "echo $$; read x"
    argv = [shutil.which("bwrap"), "--ro-bind", "/", "/", "/bin/sh", "-c", script]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={"PATH": "/planted"}) as sandbox:
        entity = Entity(gid="g", name="a", salt=b"", since=0, harness="codex", program=int(sandbox.stdout.readline()))
        assert client_environment(entity, {"PATH": "/daemon"}) == {"PATH": "/daemon"}
