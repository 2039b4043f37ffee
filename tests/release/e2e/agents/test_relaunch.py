"""`fleettrio relaunch` with fake harnesses. A reboot is simulated by ending the daemon and every agent."""

import json
import os
import shutil
import signal
import stat

import pytest

from fleettrio._util.processes import arguments_of, environment_of, is_running
from fleettrio.client.errors import CallFailed
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.errors import FAILED, NO_DAEMON, USAGE
from fleettrio.identity.private_files import write_private
from fleettrio.testing.settling import statuses
from fleettrio.testing.waiting import wait_until
from tests.integration.launch.conftest import git
from tests.support.e2e.calls import attach, call, inbox, send, wait_injected, wait_state
from tests.support.e2e.user_terminal import Workstation
from tests.support.user_systemd import unit_of, user_systemd

PROFILES = """
[[profile]]
name = "coder"
command = ["claude", "--model", "big", "first prompt"]
harness = "claude"
cwd = "{work}"
max = 1
sandbox = ["env", "WRAPPED_IN={{cwd}}"]
[[profile]]
name = "batch"
command = ["cat"]
runtime = "process"
cwd = "{work}"
"""


@pytest.fixture
def station(room):
    with Workstation(room) as station:
        configure(station)
        station.host.up()
        yield station


def configure(station, more=""):
    station.host.configure(more=PROFILES.format(work=station.work) + more)


def start(station, name, *arguments, harness="claude", cwd=None, env=None):
    command = (harness, "--detach", "--name", name, "--", *arguments)
    started = station.host.cli(*command, cwd=cwd or station.work, env=env)
    assert started.code == 0, started.err
    return converse(station, name)


def spawn(station, *options):
    station.host.ok("setup", "claude", "--yes")
    station.host.ok("spawn", "coder", *options)
    return converse(station, "coder")


def converse(station, name):
    """Give the agent a turn, by which its session is known."""
    send(station.host, name, "hello")
    station.wait_saw(station.wait_agent(name), "hello")
    return station.wait_agent(name, "idle", where=lambda agent: agent.session)


def kill(*agents):
    for agent in agents:
        os.kill(agent.pid, signal.SIGKILL)
        wait_until(f"{agent.name} has exited", lambda pid=agent.pid: not is_running(pid))


def lose_power(station, *agents):
    station.host.kill()
    kill(*agents)
    station.host.end_panes()


def reboot(station, *agents):
    lose_power(station, *agents)
    station.host.up()


def relaunch(station, *arguments, env=None):
    """Return the exit code, and each agent's outcome or, if it failed, the reason."""
    done = station.host.cli("relaunch", "--json", *arguments, env=env)
    return done.code, {one["name"]: one["reason"] or one["outcome"] for one in done.json()["agents"]}


def files(station):
    return sorted((station.host.paths.state_dir / "launches").glob("[!.]*"))


def test_agents_return_with_their_sessions_and_queued_messages(station):
    before = [start(station, name, harness=name) for name in ("claude", "codex")]
    reboot(station, *before)
    for agent in before:
        send(station.host, agent.name, "queued")
    resumed = (0, {"claude": "resumed", "codex": "resumed"})
    assert relaunch(station, "--dry-run") == resumed
    assert {agent.status for agent in station.agents().values()} == {"away"}
    reboot(station)
    assert relaunch(station) == resumed
    assert relaunch(station) == (0, {})
    assert relaunch(station, "claude@alpha") == (0, {"claude": "running"})
    for agent in before:
        after = converse(station, agent.name)
        assert (after.gid, station.events(after, "begun")[0]["session"]) == (agent.gid, agent.session)
        assert len(station.saw(after, "queued")) == 1


def test_listed_settings_return_but_prompt_and_secrets_are_never_saved(station):
    config = str(station.folder / "config")
    env = {"CLAUDE_CONFIG_DIR": config, "ANTHROPIC_API_KEY": "secret-key"}
    before = start(station, "a", "--model", "b\udcffg", "secret prompt", "--agents", "secret-value", env=env)
    assert all(b"secret" not in file.read_bytes() for file in files(station))
    assert {stat.S_IMODE(file.stat().st_mode) for file in files(station)} == {0o600}
    reboot(station, before)
    env = {"ANTHROPIC_API_KEY": "current", "ANTHROPIC_MODEL": "other", "PATH": os.environ["PATH"]}
    assert relaunch(station, env=env) == (FAILED, {"a": "settings"})
    (result,) = station.host.cli("relaunch", "--json", "a", "--accept=--agents", env=env).json()["agents"]
    assert (result["outcome"], result["dropped"]) == ("resumed", ["--agents"])
    pid = station.wait_agent("a").pid
    assert arguments_of(pid)[-4:] == ["--resume", before.session, "--model", "b\udcffg"]
    env = environment_of(pid)
    assert (env["CLAUDE_CONFIG_DIR"], env["ANTHROPIC_API_KEY"]) == (config, "current")
    assert "ANTHROPIC_MODEL" not in env
    assert station.host.operator_token not in env.values()


@pytest.mark.parametrize("order", ["agent first", "daemon first"])
def test_agent_returns_after_a_clean_shutdown(station, order):
    configure(station, "[relaunch]\nwindow_s = 3600")
    station.host.stop()
    station.host.up()
    agent = start(station, "a")
    if order == "daemon first":
        station.host.stop()
    kill(agent)
    if order == "agent first":
        station.wait_agent("a", "away")
        assert relaunch(station) == (0, {})
        station.host.stop()
    assert relaunch(station) == (0, {"a": "resumed"})  # also starts the daemon


def test_exited_detached_and_removed_agents_stay_away(station):
    configure(station, "[relaunch]\nwindow_s = 0")
    reboot(station)
    exited, *others = (start(station, name) for name in ("exited", "detached", "forgotten", "stopped"))
    kill(exited)
    station.host.ok("detach", "detached")
    station.host.ok("detach", "forgotten", "--forget")
    station.host.ok("stop", "stopped")
    records = sorted(f"{agent.gid}.json" for agent in (exited, others[0]))
    wait_until("only two records remain", lambda: [file.name for file in files(station)] == records)
    reboot(station)  # the detached program is still running
    reboot(station, *(agent for agent in others if is_running(agent.pid)))
    assert relaunch(station) == (0, {})
    assert relaunch(station, "exited") == (0, {"exited": "resumed"})


def test_exit_that_the_harness_reports_counts_at_once(station):
    pane = station.terminal()
    station.start(pane, "claude --name a")
    converse(station, station.wait_agent("a").name)
    station.type(pane, "/quit")
    station.wait_agent("a", "away")
    reboot(station)
    assert relaunch(station) == (0, {})


def test_restarting_the_daemon_is_not_a_shutdown(station):
    kill(start(station, "a"))
    station.wait_agent("a", "away")
    station.host.ok("restart")
    assert relaunch(station) == (0, {})


def test_latest_session_is_resumed_and_an_unsaved_one_is_replaced(station):
    pane = station.terminal()
    station.start(pane, "claude --name cleared")
    first = converse(station, station.wait_agent("cleared").name)
    station.type(pane, "/clear")
    cleared = station.wait_agent("cleared", where=lambda agent: agent.session != first.session)
    unsaved = start(station, "unsaved")
    reboot(station, cleared, unsaved)
    next(station.home.rglob(f"{unsaved.session}.jsonl")).unlink()
    assert relaunch(station) == (0, {"cleared": "resumed", "unsaved": "fresh"})
    assert station.wait_agent("cleared").session == cleared.session
    assert station.wait_agent("unsaved").session != unsaved.session


def test_two_commands_start_each_agent_once(station):
    reboot(station, start(station, "a"), spawn(station))
    commands = [station.host.popen("relaunch", "--json") for _ in range(2)]
    results = [one for command in commands for one in json.loads(command.communicate(timeout=300)[0])["agents"]]
    assert sorted(one["name"] for one in results if one["outcome"] != "running") == ["a", "coder"]
    assert [command.returncode for command in commands] == [0, 0]
    assert len(list(station.logs.iterdir())) == 4


def test_each_failure_is_reported_and_the_other_agents_start(station):
    (folder := station.folder / "deleted").mkdir()
    agents = [start(station, "a", cwd=folder), start(station, "b", harness="codex"), start(station, "c")]
    reboot(station, *agents, start(station, "d"))
    folder.rmdir()
    (station.bin / "codex").rename(station.bin / "removed")
    record = next(file for file in files(station) if file.name == f"{agents[2].gid}.json")
    record.write_text('{"program": 1')
    without_clients = {"PATH": os.pathsep.join({os.path.dirname(shutil.which("tmux")), "/bin"})}
    expected = {"a": "cwd", "b": "command", "c": "record", "d": "resumed"}
    assert relaunch(station, env=without_clients) == (FAILED, expected)
    folder.mkdir()
    station.host.ok("detach", "c")
    station.program("codex", "#!/bin/sh\necho not logged in; exit 1\n")
    done = station.host.cli("relaunch", "--json")
    a, b = done.json()["agents"]
    assert (done.code, a["outcome"], b["reason"]) == (FAILED, "resumed", "died")
    assert "not logged in" in b["detail"]
    station.program("codex", "#!/bin/sh\necho codex-cli 1.0.0\n")
    assert relaunch(station, "b", "--dry-run") == (FAILED, {"b": "command"})
    (station.bin / "removed").rename(station.bin / "codex")
    for options in (["--fresh"], ["--accept=X"], ["--with=-x"], ["a", "b", "--with=-x"], ["a", "--with='"]):
        assert station.host.cli("relaunch", *options).code == USAGE
    assert relaunch(station, "b", "--fresh") == (0, {"b": "fresh"})


@pytest.mark.parametrize("name", ["a", "coder"])
def test_interrupted_task_is_reported_and_not_delivered_again(station, name):
    hold = {"STANDIN_OPTIONS": "--hold"}
    station.host.stop()
    station.host.up(hold)
    station.host.ok("setup", "claude", "--yes")
    command = ("spawn", "coder") if name == "coder" else ("claude", "--detach", "--name", name)
    assert station.host.cli(*command, env=hold).code == 0
    agent = station.wait_agent(name)
    task = send(station.host, name, "endless", wants_reply=True).msg_id
    station.wait_saw(agent, "endless")
    wait_injected(station.host, task)
    reboot(station, agent)
    assert relaunch(station) == (0, {name: "resumed"})
    assert wait_state(station.host, task, "ended").detail == END_DETAILS["session"]
    assert not station.saw(converse(station, name), "endless")


def test_spawned_agent_keeps_its_gid_worktree_and_sandbox(station):
    for command in (["init", "-q"], ["commit", "-q", "--allow-empty", "-m", "first"]):
        git(station.work, *command)
    before = spawn(station, "--worktree")
    station.host.ok("spawn", "batch")
    (tree,) = (station.host.paths.state_dir / "worktrees").iterdir()
    reboot(station, before)
    program = (station.bin / "claude").read_text()
    station.program("claude", "#!/bin/sh\nexit 1\n")
    assert relaunch(station) == (FAILED, {"coder": "died"})
    station.program("claude", "#!/bin/sh\necho 3.0.0\n")
    assert relaunch(station, "--dry-run") == (FAILED, {"coder": "command"})
    station.program("claude", program)
    send(station.host, "coder", "queued")
    assert relaunch(station) == (0, {"coder": "resumed"})
    after = converse(station, "coder")
    assert (after.gid, after.session, len(station.saw(after, "queued"))) == (before.gid, before.session, 1)
    assert arguments_of(after.pid)[-4:] == ["--resume", before.session, "--model", "big"]
    assert environment_of(after.pid)["WRAPPED_IN"] == os.readlink(f"/proc/{after.pid}/cwd") == str(tree)
    wait_injected(station.host, send(station.host, "batch").msg_id)
    station.host.kill()
    station.host.up()
    assert converse(station, "coder").pid == after.pid
    station.host.ok("stop", "coder")
    assert not is_running(after.pid)
    assert not tree.exists()


def test_spawned_agent_is_subject_to_its_current_profile(station):
    kill(spawn(station))
    station.wait_agent("coder", "away")
    station.host.ok("spawn", "coder")
    assert relaunch(station, "coder") == (FAILED, {"coder": "max"})
    station.host.ok("stop", "coder-2")
    assert relaunch(station, "coder") == (0, {"coder": "resumed"})  # replaces its dead pane
    station.host.configure(more=PROFILES.format(work=station.home))
    reboot(station, station.wait_agent("coder"))
    assert relaunch(station) == (FAILED, {"coder": "cwd"})
    station.host.configure()
    reboot(station)
    assert relaunch(station) == (FAILED, {"coder": "no-such-profile"})


def test_only_the_operator_can_relaunch_and_only_known_agents(station):
    token = attach(station.host, "script")
    reboot(station, start(station, "a"), spawn(station))
    for caller in (token, ""):
        assert station.host.cli("relaunch", token=caller).code == FAILED
        with pytest.raises(CallFailed) as refused:
            call(station.host, "relaunch.respawn", caller, name="coder")
        assert refused.value.reason == "not-a-person"
    assert station.host.cli("relaunch", "a", "nobody").code == FAILED
    for name in ("a", "coder"):
        station.wait_agent(name, "away")
    station.host.ok("detach", "script")
    assert relaunch(station, "script") == (FAILED, {"script": "record"})


def test_record_does_not_apply_to_a_program_attached_later_and_is_purged(station):
    kill(start(station, "a"))
    station.wait_agent("a", "away")
    pane = station.terminal()
    station.type(pane, "claude")
    station.wait_screen(pane, "for shortcuts")
    station.start(station.terminal(), f"attach --name a --pane {pane} --harness claude")
    station.wait_agent("a")
    station.type(pane, "/quit")
    station.wait_agent("a", "away")
    assert relaunch(station, "a") == (FAILED, {"a": "record"})
    station.host.ok("uninstall", "--purge", "--yes")
    assert not (station.host.paths.state_dir / "launches").exists()


def refused(station, *arguments, env=None):
    """Return the settings for which the only agent stays away."""
    done = station.host.cli("relaunch", "--json", *arguments, env=env)
    (result,) = done.json()["agents"]
    assert (done.code, result["outcome"], result["reason"]) == (FAILED, "failed", "settings")
    assert all(name in result["detail"] for name in result["differences"])
    station.wait_agent(result["name"], "away")
    return result["differences"]


def warnings(station):
    messages = wait_until("a warning is queued", lambda: [one for one in inbox(station.host) if one.kind == "SEND"])
    return [station.host.ok("show", message.msg_id, "--body").text for message in messages]


def test_agent_stays_away_until_what_was_not_saved_is_supplied_or_accepted(station):
    saved = {"ANTHROPIC_BASE_URL": "http://127.0.0.1:1"}
    secret = {"ANTHROPIC_CUSTOM_HEADERS": "X-Team: hunter2", "ANTHROPIC_API_KEY": "hunter2-key"}
    secret["HTTPS_PROXY"] = "http://me:hunter2@127.0.0.1:2"
    before = start(station, "a", "--agents", "hunter2", "--new-option=hunter2", env=saved | secret)
    reboot(station, before)
    task = send(station.host, "a", "queued").msg_id
    assert sorted(refused(station)) == sorted([*secret, "--agents", "--new-option"])
    assert refused(station, "a", "--dry-run", "--with=--agents x", env=secret) == ["--new-option"]
    assert len(list(station.logs.iterdir())) == 1

    station.host.ok("backup", str(backup := station.folder / "backup"))
    stored = [backup, *(file for file in (station.folder / "home").rglob("*") if file.is_file())]
    assert [file for file in stored if b"hunter2" in file.read_bytes()] == []

    env = secret | {"CLAUDE_CODE_USE_FOUNDRY": "1", "UNRELATED": "new"}
    assert relaunch(station, "a", "--with=--agents x", "--accept=--new-option", env=env) == (0, {"a": "resumed"})
    wait_injected(station.host, task)
    after = station.wait_agent("a")
    assert arguments_of(after.pid)[-2:] == ["--agents", "x"]
    env = environment_of(after.pid)
    assert (saved | secret | {"UNRELATED": "new"}).items() <= env.items()
    assert "CLAUDE_CODE_USE_FOUNDRY" not in env
    reboot(station, after)
    assert refused(station, env=secret) == ["--agents"]


def test_unattended_relaunch_starts_an_ordinary_agent_and_reports_the_other(station):
    terminal = {"TERM_PROGRAM": "x", "VIRTUAL_ENV": "/gone", "OTHER_TOKEN": "x", "ANTHROPIC_API_KEY": "old"}
    agents = [start(station, "plain", env=terminal), start(station, "gated", env={"ANTHROPIC_AUTH_TOKEN": "x"})]
    lose_power(station, *agents)
    configure(station, "[relaunch]\nat_start = true")
    station.host.up({"ANTHROPIC_API_KEY": "rotated"})
    (text,) = warnings(station)
    assert ("gated" in text, "ANTHROPIC_AUTH_TOKEN" in text, "plain" in text) == (True, True, False)
    assert environment_of(converse(station, "plain").pid)["ANTHROPIC_API_KEY"] == "rotated"
    station.wait_agent("gated", "away")


def test_spawned_agent_keeps_the_variables_and_the_profile_that_it_had(station):
    station.host.stop()
    station.host.up({"ANTHROPIC_BASE_URL": "http://127.0.0.1:1", "ANTHROPIC_API_KEY": "key"})
    lose_power(station, spawn(station))
    station.host.up()
    assert refused(station) == ["ANTHROPIC_API_KEY"]
    station.host.stop()
    edited = PROFILES.replace('sandbox = ["env", "WRAPPED_IN={{cwd}}"]', 'env = {{ MY_SETTING = "new" }}')
    station.host.configure(more=edited.format(work=station.work))
    station.host.up({"ANTHROPIC_BASE_URL": "http://127.0.0.1:2", "ANTHROPIC_API_KEY": "key"})
    changed = refused(station)
    assert changed == ["profile.env.MY_SETTING", "profile.sandbox"]
    assert relaunch(station, "coder", *(f"--accept={name}" for name in changed)) == (0, {"coder": "resumed"})
    after = converse(station, "coder")
    assert environment_of(after.pid)["ANTHROPIC_BASE_URL"] == "http://127.0.0.1:1"
    kill(after)
    assert relaunch(station, "coder") == (0, {"coder": "resumed"})


def test_agents_of_release_0_3_return_with_a_warning_unless_options_were_lost(station):
    agents = [start(station, "a"), start(station, "b", "--agents", "x"), spawn(station)]
    lose_power(station, *agents)
    *started, spawned = (station.host.paths.state_dir / "launches" / f"{agent.gid}.json" for agent in agents)
    spawned.unlink()
    for file in started:
        record = json.loads(file.read_text())
        earlier = {key: record[key] for key in ("program", "arguments", "dropped")}
        write_private(file, json.dumps(earlier | {"env": {"PATH": record["env"]["PATH"]}}).encode(), replace=True)
    station.host.up(env := {"ANTHROPIC_BASE_URL": "http://127.0.0.1:1"})
    a, b, coder = station.host.cli("relaunch", "--json", env=env).json()["agents"]
    assert [a["outcome"], b["differences"], coder["outcome"]] == ["resumed", ["--agents"], "resumed"]
    assert all("ANTHROPIC_BASE_URL" in one["detail"] for one in (a, coder))


@pytest.mark.needs_root
def test_service_relaunches_agents_at_boot_in_a_scope_of_their_own(station):
    station.host.stop()
    station.host.up(key := {"ANTHROPIC_API_KEY": "earlier"})
    before = [start(station, "a", env=key), spawn(station)]
    lose_power(station, *before)
    configure(station, "[relaunch]\nat_start = true")
    assert station.host.cli("relaunch", "--dry-run").code == NO_DAEMON
    configure(station)

    exported = {name: station.host.env[name] for name in ("PATH", "STANDIN_LOGS")} | {"ANTHROPIC_API_KEY": "login"}
    (station.home / ".profile").write_text("".join(f"export {key}='{value}'\n" for key, value in exported.items()))
    with user_systemd(station.home) as systemd:
        assert (
            station.host.cli(
                "service", "install", env=systemd.env | {"TMUX_TMPDIR": station.host.env["TMUX_TMPDIR"]}
            ).code
            == 0
        )
        configure(station, "[relaunch]\nat_start = true")
        for end in (systemd.lose_power, systemd.shut_down):
            end()
            systemd.boot()
            for index, old in enumerate(before):
                wait_until("the daemon is up", lambda: statuses([station.host]))
                before[index] = agent = station.wait_agent(old.name, where=lambda new, old=old: new.pid != old.pid)
                assert converse(station, agent.name).session == old.session
                assert environment_of(agent.pid)["ANTHROPIC_API_KEY"] == "login"
                assert unit_of(agent.pid).endswith(".scope")
