"""Starting, awaiting and stopping agents in herdr workspaces."""

from collections.abc import Iterator

import msgspec
import pytest

from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.herdr import HerdrRuntime
from fleettrio.daemon.agents.launch.launcher import Launcher
from fleettrio.panes.processes import process_of
from fleettrio.testing.herdr_server import HerdrServer
from tests.integration.launch.conftest import LaunchHost


@pytest.fixture
def server() -> Iterator[HerdrServer]:
    with HerdrServer() as server:
        yield server


@pytest.fixture
def launcher(host: LaunchHost, server: HerdrServer) -> Launcher:
    host.env["HERDR_SOCKET_PATH"] = server.socket
    return host.new_launcher()


async def always() -> bool:
    return True


async def never() -> bool:
    return False


async def test_agent_starts_in_its_own_workspace_with_its_token_in_the_environment(
    host: LaunchHost, server: HerdrServer, launcher: Launcher
) -> None:
    profile = host.profile("claude", "--model", "large", runtime="herdr", harness="claude", env={"COLOUR": "blue"})
    spec = host.spec(profile, token="secret")
    launched = await launcher.launch(spec)
    (agent,) = server.agents
    assert (agent.kind, agent.args[-2:]) == ("claude", ["--model", "large"])
    assert {"FLEETTRIO_TOKEN": "secret", "FLEETTRIO_NAME": "worker", "COLOUR": "blue"}.items() <= agent.env.items()
    assert "PATH" not in agent.env, "herdr provides the base environment"
    assert (launched.transport, launched.target) == ("herdr", server.target(agent))
    assert (launched.pid, launched.tty) == (server.shells[0].process.pid, server.shells[0].tty)
    (workspace,) = server.workspaces.values()
    assert (workspace["label"], workspace["cwd"]) == (f"worker-{spec.spawn_id[:8]}", str(host.work))
    await launcher.until_ready(profile, launched, always)
    assert await host.new_launcher().adopt(launched)
    await launcher.end(spec.spawn_id)
    assert not server.agents
    assert not server.workspaces


@pytest.mark.release_variants
@pytest.mark.parametrize(("gate", "pattern"), [("pattern", "for shortcuts"), ("quiet", "")])
async def test_readiness_is_detected_from_the_screen(
    host: LaunchHost, launcher: Launcher, gate: str, pattern: str
) -> None:
    profile = host.profile("claude", runtime="herdr", ready=gate, pattern=pattern, quiet_s=0.2)
    launched = await launcher.launch(host.spec(profile))
    await launcher.until_ready(profile, launched, never)


async def test_exited_agent_is_never_ready(host: LaunchHost, server: HerdrServer, launcher: Launcher) -> None:
    profile = host.profile("claude", runtime="herdr")
    launched = await launcher.launch(host.spec(profile))
    server.agents.clear()
    with pytest.raises(LaunchError) as caught:
        await launcher.until_ready(profile, launched, never)
    assert caught.value.reason == "died"


@pytest.mark.parametrize("name", ["worker", "9-lives", "a-name-that-is-thirty-two-letters"[:32]])
async def test_launch_waits_for_a_busy_shell_and_accepts_any_agent_name(
    host: LaunchHost, server: HerdrServer, launcher: Launcher, name: str
) -> None:
    server.busy_shells = 2
    spec = msgspec.structs.replace(host.spec(host.profile("claude", runtime="herdr")), name=name)
    await launcher.launch(spec)
    (agent,) = server.agents
    assert agent.name is not None
    assert agent.name.endswith(f"-{spec.spawn_id[:8]}")
    assert agent.env["FLEETTRIO_NAME"] == name


async def test_unknown_agent_kind_fails_and_leaves_no_workspace(
    host: LaunchHost, server: HerdrServer, launcher: Launcher
) -> None:
    with pytest.raises(LaunchError, match="mine"):
        await launcher.launch(host.spec(host.profile("mine", runtime="herdr")))
    assert not server.workspaces


async def test_missing_herdr_server_is_reported(host: LaunchHost) -> None:
    host.env["HERDR_SOCKET_PATH"] = str(host.work / "none.sock")
    launcher = host.new_launcher()
    spec = host.spec(host.profile("claude", runtime="herdr"))
    with pytest.raises(LaunchError, match=r"none\.sock"):
        await launcher.launch(spec)
    assert await launcher.end(spec.spawn_id) == ""


async def test_stopping_an_agent_closes_only_its_workspace(
    host: LaunchHost, server: HerdrServer, launcher: Launcher
) -> None:
    profile = host.profile("claude", runtime="herdr")
    first, second = host.spec(profile), host.spec(profile)
    await launcher.launch(first)
    await launcher.launch(second)
    await launcher.end(first.spawn_id)
    assert [workspace["label"] for workspace in server.workspaces.values()] == [f"worker-{second.spawn_id[:8]}"]


@pytest.mark.parametrize("change", ["renamed", "moved", "exited", "restarted"])
async def test_stop_finds_the_agent_and_leaves_the_panes_of_the_user(host, server, launcher, change):
    spec = host.spec(host.profile("claude", runtime="herdr"))
    await launcher.launch(spec)
    (agent,), (shell,) = server.agents, server.shells
    added = server.split(shell.workspace)
    match change:
        case "renamed":
            server.workspaces[shell.workspace]["label"] = "mine"
        case "moved":
            server.move(agent)
        case "exited":
            server.agents.clear()
        case "restarted":
            agent.name = None
            agent.terminal = shell.terminal = "term-new"
    for _ in range(2):
        await launcher.end(spec.spawn_id)
        assert (server.agents, server.shells) == ([], [added])


@pytest.mark.parametrize("confirm_close", [True, False])
async def test_stop_in_the_parent_of_a_group_leaves_the_other_workspaces(host, server, launcher, confirm_close):
    spec = host.spec(host.profile("claude", runtime="herdr"))
    await launcher.launch(spec)
    server.confirm_close = confirm_close
    child = server.open_worktree(server.shells[0].workspace)
    await launcher.end(spec.spawn_id)
    server.reap()
    assert (server.agents, server.shells) == ([], [child])


@pytest.mark.parametrize("trouble", ["renamed", "unreachable", "garbled"])
async def test_recorded_agent_is_ended_without_its_names_or_its_server(host, server, launcher, trouble):
    spec = host.spec(host.profile("claude", runtime="herdr"))
    launched = await launcher.launch(spec)
    (agent,), (shell,) = server.agents, server.shells
    agent.name = server.workspaces[shell.workspace]["label"] = "mine"
    server.garbage = b"?\n" if trouble == "garbled" else None
    target = f"/nowhere#{agent.terminal}" if trouble == "unreachable" else launched.target
    recorded = None if trouble == "renamed" else process_of(launched.pid)
    await HerdrRuntime({"HERDR_SOCKET_PATH": "/elsewhere"}).end(f"-{spec.spawn_id[:8]}", target, recorded)
    assert shell.process.poll() is not None


async def test_stop_fails_if_the_agent_can_be_neither_closed_nor_signalled(host, server, launcher):
    spec = host.spec(host.profile("claude", runtime="herdr"))
    await launcher.launch(spec)
    server.garbage = b"?\n"
    with pytest.raises(LaunchError) as caught:
        await launcher.end(spec.spawn_id)
    assert caught.value.reason == "not-stopped"


async def test_agent_never_starts_in_another_directory(host, server, launcher):
    profile = host.profile("claude", runtime="herdr")
    with pytest.raises(LaunchError) as missing:
        await HerdrRuntime(host.env).start("worker", profile, str(host.work / "missing"), {})
    server.start_up_cd = "/"
    with pytest.raises(LaunchError) as changed:
        await launcher.launch(host.spec(profile))
    assert (missing.value.reason, changed.value.reason) == ("cwd", "cwd")
    assert "agent.start" not in dict(server.requests)
    assert not server.workspaces
