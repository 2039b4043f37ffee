"""What `uninstall` ends, what it leaves running, and the steps that it prints."""

import json
import re
import subprocess
import sys

import pytest

from fleettrio.cli.admin.leftovers import print_installation
from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.panes.processes import process_of
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.acp import AcpAgent
from tests.support.e2e.calls import send
from tests.support.e2e.user_terminal import Workstation


@pytest.fixture
def station(room):
    with Workstation(room) as station:
        station.host.up()
        try:
            yield station
        finally:
            station.host.cli("uninstall", "--end-programs", "--yes")


def tmux(host, *command):
    argv = ["tmux", "-L", server_name(host.paths), *command]
    return subprocess.run(argv, env=host.env, capture_output=True, text=True, check=False).stdout.strip()


def start_worker(station, name, *options):
    """Start a program that has a child, and return both processes."""
    file = station.work / name
    station.program(name, f"#!/bin/sh\nread line; sleep 600 & echo $$ $! > {file}; wait\n")
    station.host.ok("attach", "--name", name, "--command", name, *options)
    send(station.host, name)
    return [process_of(int(pid)) for pid in wait_until("it runs", lambda: file.exists() and file.read_text().split())]


def start_client(station, *command):
    station.host.ok(*command, "--name", command[0])
    return process_of(station.wait_agent(command[0]).pid)


def wait_ended(processes):
    wait_until("they have ended", lambda: not any(each.is_alive for each in processes))


def test_purge_ends_every_kind_of_program_that_fleettrio_started_and_no_other(station, tmp_path):
    host, acp = station.host, AcpAgent(station.host, tmp_path).started()
    ours = [process_of(each.pid) for each in acp.processes()]
    ours += [*start_worker(station, "once"), *start_worker(station, "stream", "--stream")]
    ours += [start_client(station, "spawn", "claude"), start_client(station, "codex", "--detach")]
    host.ok("stop", "codex")  # which forgets the agent, and leaves its program running

    theirs = []
    for pane in tmux(host, "list-panes", "-a", "-F", "#{pane_id}").split():
        for command in ((), ("sleep", "600")):
            opened = tmux(host, "split-window", "-t", pane, "-P", "-F", "#{pane_pid}", *command)
            theirs.append(process_of(int(opened)))
    station.start(station.terminal(), "claude --name mine")
    theirs.append(process_of(station.wait_agent("mine").pid))
    reused = {"pid": theirs[0].pid, "started": theirs[0].started - 1}
    (host.paths.state_dir / "output/reused.pid").write_text(json.dumps(reused))
    (host.paths.state_dir / "output/damaged.pid").write_text("{")

    output = host.ok("uninstall", "--purge", "--end-programs", "--yes").text

    wait_ended(ours)
    assert [each.is_alive for each in theirs] == [True] * 5
    assert "kill-server" in output
    assert not host.paths.state_dir.exists()


@pytest.mark.parametrize("answer", ["y", "n"])
def test_purge_asks_before_it_ends_anything(station, answer):
    client = start_client(station, "spawn", "claude")
    station.start(pane := station.terminal(), "uninstall --purge")
    for question, typed in (("stop the daemon?", "y"), ("permanently?", "y"), ("End them?", answer)):
        station.wait_screen(pane, question)
        station.type(pane, typed)
    station.wait_screen(pane, "pip uninstall")
    assert client.is_alive is bool(tmux(station.host, "list-panes", "-a")) is (answer == "n")
    assert not station.host.paths.store.exists()


def test_yes_alone_ends_nothing_and_prints_commands_that_do(station):
    programs = [*start_worker(station, "stream", "--stream"), start_client(station, "spawn", "claude")]
    output = station.host.ok("uninstall", "--purge", "--yes").text
    assert all(each.is_alive for each in programs)
    for command in re.findall(r"(?m)^  ((?:kill|tmux) .*)", output):
        subprocess.run(["sh", "-c", command], env=station.host.env, check=True)
    wait_ended(programs)


def test_purge_names_the_steps_on_other_hosts(broker):
    with Fleet(broker, "owner", "member", "other") as fleet:
        output = fleet["member"].ok("uninstall", "--purge", "--yes").text
        fleet["owner"].ok(*re.search(r"(?m)^  fleettrio (host remove member)$", output)[1].split(), "--yes")
        last = fleet["owner"].ok("uninstall", "--purge", "--yes").text.partition("\ndeleted\n")[2]
        assert {"other", "member", "host remove"} & set(re.findall("other|member|host remove", last)) == {"other"}


@pytest.mark.parametrize(
    ("record", "command"),
    [
        ("uv-receipt.toml", "uv tool uninstall fleettrio-2"),
        ("pipx_metadata.json", "pipx uninstall fleettrio-2"),
        ("pyvenv.cfg", f"{sys.executable} -m pip uninstall fleettrio"),
    ],
    ids=["uv", "pipx", "venv"],
)
def test_the_actual_installation_and_its_path_lines_are_named(tmp_path, monkeypatch, capsys, record, command):
    monkeypatch.setenv("HOME", str(tmp_path))
    (prefix := tmp_path / "fleettrio-2").mkdir()
    for name in (record, "pyvenv.cfg"):
        (prefix / name).touch()
    (tmp_path / ".bashrc").write_bytes(b"# caf\xe9\nPATH=$PATH:~/bin\nPATH=$PATH:~/fleettrio-2/bin\n")
    (tmp_path / ".zshrc").write_text('path+=("$HOME/fleettrio-2/bin")\n')
    print_installation(prefix)
    output = capsys.readouterr().out
    assert f"\n  {command}\n" in output
    places = [(".bashrc", "3"), (".zshrc", "1")] if record == "pyvenv.cfg" else []
    assert re.findall(r"~/(\S+), line (\d+)", output) == places
