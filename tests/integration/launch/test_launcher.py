"""Starting, awaiting, adopting and stopping agents in a real tmux server."""

import os
import signal
import subprocess
import sys

import pytest

from fleettrio.config.profiles import Profile
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.launcher import Launched, LaunchSpec
from fleettrio.panes.processes import process_of
from fleettrio.testing.agents.room import until
from fleettrio.testing.ports import held_port
from tests.integration.launch.conftest import LaunchHost, git


async def never() -> bool:
    return False


async def always() -> bool:
    return True


async def start(host: LaunchHost, profile: Profile, **options: object) -> tuple[LaunchSpec, Launched]:
    spec = host.spec(profile, **options)  # type: ignore[arg-type]
    return spec, await host.launcher.launch(spec)


async def test_agent_gets_its_exact_directory_environment_and_arguments(host: LaunchHost) -> None:
    (host.work / "a#b;").mkdir()
    out, done = host.work / "out", host.work / "out.done"
    script = host.script(f'pwd > {out}; printf "%s|" "$@" >> {out}; env >> {out}; mv {out} {done}; exec sleep 600')
    profile = host.profile(script, "one two", "end;", "", "$HOME", "#{pane_id}", env={"COLOUR": "blue; green"})
    spec, launched = await start(host, profile, cwd=str(host.work / "a#b;"), token="secret")
    await until("the agent has started", done.exists)
    folder, arguments, *environment = done.read_text().splitlines()
    assert folder == str(host.work / "a#b;")
    assert arguments.startswith("one two|end;||$HOME|#{pane_id}|")
    assert {"COLOUR=blue; green", "FLEETTRIO_TOKEN=secret", "FLEETTRIO_NAME=worker"} <= {
        arguments.rpartition("|")[2],
        *environment,
    }
    assert f"FLEETTRIO_HOME={host.env['FLEETTRIO_HOME']}" in environment
    assert await host.launcher.adopt(launched)
    await host.launcher.end(spec.spawn_id)


@pytest.mark.parametrize("place", ["wrapper", "sandbox"])
async def test_untested_version_is_refused_although_only_a_wrapper_finds_it(host: LaunchHost, place: str) -> None:
    (host.work / "bin").mkdir()
    os.rename(host.script("echo '3.0.0 (Claude Code)'"), host.work / "bin/claude")
    prefix = ("env", f"PATH={host.work / 'bin'}")
    profile = host.profile(*prefix, "claude", "--model", "m", harness="claude")
    if place == "sandbox":
        profile = host.profile("claude", harness="claude", sandbox=prefix)
    with pytest.raises(LaunchError, match=r"claude 3\.0\.0 .*npm install"):
        await start(host, profile)
    assert await host.launcher.running() == {}


async def test_environment_does_not_leak_to_the_next_agent(host: LaunchHost) -> None:
    script = host.script("env > $$.env; mv $$.env env.$1; exec sleep 600")
    first, _ = await start(host, host.profile(script, "1", env={"SECRET": "x"}), token="first")
    await until("the first runs", (host.work / "env.1").exists)
    second, _ = await start(host, host.profile(script, "2"))
    await until("the second runs", (host.work / "env.2").exists)
    seen = (host.work / "env.2").read_text()
    assert "FLEETTRIO_TOKEN" not in seen
    assert "SECRET" not in seen
    for spec in (first, second):
        await host.launcher.end(spec.spawn_id)


@pytest.mark.parametrize(
    ("values", "text"),
    [
        ({"ready": "pattern", "pattern": "^ready$"}, "echo ready"),
        ({"ready": "quiet", "quiet_s": 0.3}, "for i in 1 2 3; do echo $i; sleep 0.1; done"),
        ({"ready": "hook"}, ""),
    ],
)
async def test_agent_is_ready_once_its_readiness_check_passes(
    host: LaunchHost, values: dict[str, object], text: str
) -> None:
    profile = host.profile(host.script(f"{text}\nexec sleep 600"), **values)
    spec, launched = await start(host, profile)
    await host.launcher.until_ready(profile, launched, always)
    await host.launcher.end(spec.spawn_id)


async def test_listening_agent_is_ready_and_a_port_in_use_is_rejected(host: LaunchHost) -> None:
    server = "import socket,sys,time; s=socket.create_server(('127.0.0.1',int(sys.argv[1]))); time.sleep(600)"
    with held_port() as holder:
        port = holder.getsockname()[1]
        profile = host.profile(sys.executable, "-c", server, str(port), ready="port", port=port)
        spec, launched = await start(host, profile)
        await host.launcher.until_ready(profile, launched, never)
        with pytest.raises(LaunchError, match=str(port)):
            await start(host, profile)
        await host.launcher.end(spec.spawn_id)


@pytest.mark.release_variants
@pytest.mark.parametrize("gate", ["hook", "quiet", "pattern", "port"])
async def test_readiness_timeout_reports_the_limit_and_the_last_screen_lines(host: LaunchHost, gate: str) -> None:
    gates: dict[str, dict[str, object]] = {
        "pattern": {"pattern": "never"},
        "port": {"port": 1},
        "quiet": {"quiet_s": 5.0, "limit_s": 6.0},  # long enough for output to appear on a busy machine
    }
    values = {"limit_s": 3.0, **gates.get(gate, {})}
    noise = "while :; do date +%N; sleep 0.05; done" if gate == "quiet" else "echo licence?; exec sleep 600"
    profile = host.profile(host.script(noise), ready=gate, **values)
    spec, launched = await start(host, profile)
    with pytest.raises(LaunchError, match=rf"\b{values['limit_s']:g} s\b") as caught:
        await host.launcher.until_ready(profile, launched, never)
    assert caught.value.reason == "limit"
    assert caught.value.screen
    await host.launcher.end(spec.spawn_id)


async def test_blank_screen_does_not_count_as_quiet(host: LaunchHost) -> None:
    profile = host.profile("sleep", "600", ready="quiet", quiet_s=0.2, limit_s=0.8)
    spec, launched = await start(host, profile)
    with pytest.raises(LaunchError, match=r"0\.8 s.*0\.2 s"):
        await host.launcher.until_ready(profile, launched, never)
    await host.launcher.end(spec.spawn_id)


@pytest.mark.release_variants
@pytest.mark.parametrize("gate", ["hook", "pattern"])
async def test_agent_that_exits_is_not_ready_and_its_last_output_is_kept(host: LaunchHost, gate: str) -> None:
    # tmux can lose output that a program writes just before it exits.
    values = {"pattern": "never"} if gate == "pattern" else {}
    profile = host.profile(host.script("echo no licence; sleep 1; exit 3"), ready=gate, **values)
    spec, launched = await start(host, profile)
    with pytest.raises(LaunchError) as caught:
        await host.launcher.until_ready(profile, launched, never)
    assert caught.value.reason == "died"
    assert "no licence" in caught.value.screen
    await host.launcher.end(spec.spawn_id)
    assert await host.launcher.running() == {}


@pytest.mark.parametrize("program", ["no-such-program", "./nothing.sh", "/nowhere/claude"])
async def test_missing_program_fails_before_a_worktree_is_created(host: LaunchHost, program: str) -> None:
    host.repository()
    with pytest.raises(LaunchError, match=program) as caught:
        await start(host, host.profile(program), cwd=str(host.work / "repo"), worktree=True)
    assert caught.value.reason == "command"
    assert not (host.paths.state_dir / "worktrees").exists()


async def test_stop_kills_the_whole_session_even_if_it_ignores_sighup(
    host: LaunchHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fleettrio.panes.processes.GRACE_PERIOD_S", 0.3)
    script = host.script(
        'trap "" HUP TERM; sh -c "trap \\"\\" HUP TERM; echo \\$\\$ > child; while :; do sleep 1; done" &\n'
        "while :; do sleep 1; done"
    )
    spec, launched = await start(host, host.profile(script))
    file = host.work / "child"
    await until("its child runs", lambda: file.exists() and file.read_text().strip())
    child = int(file.read_text())
    await host.launcher.end(spec.spawn_id)
    await until("both processes have exited", lambda: process_of(launched.pid) is None and process_of(child) is None)
    assert await host.launcher.end(spec.spawn_id) == ""


async def test_restarted_daemon_adopts_only_the_original_process(host: LaunchHost) -> None:
    spec, launched = await start(host, host.profile("sleep", "600"))
    restarted = host.new_launcher()
    assert await restarted.adopt(launched)
    assert (await restarted.running())[spec.spawn_id].pid == launched.pid
    another = Launched(transport="tmux", target=launched.target, cwd="", pid=launched.pid, started=launched.started + 1)
    assert not await restarted.adopt(another)
    os.kill(launched.pid, signal.SIGKILL)
    await until("the process has exited", lambda: process_of(launched.pid) is None)
    assert not await restarted.adopt(launched)
    await restarted.end(spec.spawn_id)


async def test_unrecorded_agent_is_stopped_by_spawn_id(host: LaunchHost) -> None:
    repository = host.repository()
    spec, launched = await start(host, host.profile("sleep", "600"), cwd=str(repository), worktree=True)
    assert "worktrees" in git(repository, "worktree", "list")
    assert "fleettrio/worker-" in await host.new_launcher().end(spec.spawn_id)
    await until("the process has exited", lambda: process_of(launched.pid) is None)
    assert "worktrees" not in git(repository, "worktree", "list")


def launch_and_die(host: LaunchHost, spec: LaunchSpec) -> list[str]:
    """Start the agent from a daemon in its own process group, then kill that group."""
    program = (
        "import os, sys, trio\n"
        "from fleettrio.config.paths import resolve_paths\n"
        "from fleettrio.daemon.agents.launch.launcher import Launcher, LaunchSpec\n"
        "from fleettrio.config.profiles import Profile\n"
        "launcher = Launcher(resolve_paths(os.environ), os.environ)\n"
        "profile = Profile(name='worker', command=('sleep', '600'), cwd=sys.argv[2], roots=(sys.argv[2],))\n"
        "launched = trio.run(launcher.launch, LaunchSpec(spawn_id=sys.argv[1], name='worker', profile=profile))\n"
        "print(launched.pid, launched.started, launched.target, flush=True); trio.run(trio.sleep_forever)\n"
    )
    daemon = subprocess.Popen(
        [sys.executable, "-c", program, spec.spawn_id, str(host.work)],
        env={**host.env, "PYTHONPATH": os.pathsep.join(sys.path)},
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    assert daemon.stdout is not None
    with daemon.stdout as stdout:
        fields = stdout.readline().split()
    os.killpg(daemon.pid, signal.SIGKILL)
    daemon.wait(60)
    return fields


async def test_agents_survive_the_death_of_the_daemons_process_group(host: LaunchHost) -> None:
    spec = host.spec(host.profile("sleep", "600"))
    pid, started, target = launch_and_die(host, spec)
    launched = Launched(transport="tmux", target=target, cwd="", pid=int(pid), started=int(started))
    restarted = host.new_launcher()
    assert await restarted.adopt(launched)
    assert spec.spawn_id in await restarted.running()
    await restarted.end(spec.spawn_id)


async def test_a_process_profile_becomes_the_command_for_each_message(host: LaunchHost) -> None:
    profile = host.profile("cat", "-u", runtime="process", env={"COLOUR": "deep blue"}, sandbox=("nice",))
    _, launched = await start(host, profile)
    assert (launched.transport, launched.target) == ("process", "env 'COLOUR=deep blue' nice cat -u")
    assert (launched.pid, launched.cwd) == (0, str(host.work))
    await host.launcher.until_ready(profile, launched, never)
    assert await host.launcher.adopt(launched)
