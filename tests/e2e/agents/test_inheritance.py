"""No agent or command inherits an earlier caller's variables, PATH or directory."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.settling import statuses
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.user_terminal import Workstation


@pytest.fixture
def station(room):
    with Workstation(room) as station:
        yield station


@pytest.mark.real_exec
def test_environment_of_command_that_starts_the_daemon_is_not_inherited(station):
    host, first = station.host, station.folder / "first-only"
    first.mkdir()
    host.configure(
        more=f"""
[notify]
command = ["sh", "-c", "env >notify.env"]
[[profile]]
name = "p"
command = ["sh", "-c", "env >spawn.env; echo up; cat"]
cwd = "{station.work}"
ready = "pattern"
pattern = "up"
"""
    )
    env = {"API_KEY": "first-only", "PATH": f"{first}:{host.env['PATH']}"}
    a = host.cli("opencode", "--name", "a", "-d", "--json", env=env, cwd=first).json()
    first.rmdir()
    b = host.ok("opencode", "--name", "b", "-d", "--json", "--", "--prompt", "x" * 20_000, cwd=station.work).json()
    host.ok("spawn", "p")
    host.ok("notify", "--test")
    assert b"API_KEY=first-only" in Path(f"/proc/{a['pid']}/environ").read_bytes()
    for file in (Path(f"/proc/{b['pid']}/environ"), station.work / "spawn.env", host.paths.config_dir / "notify.env"):
        assert b"first-only" not in file.read_bytes()


@pytest.mark.release_variants
@pytest.mark.parametrize("flags", [(), ("--keep-env",)])
def test_up_passes_on_its_variables_only_on_request(station, flags):
    station.host.configure(more='[notify]\ncommand = ["sh", "-c", "env >notify.env"]')
    assert station.host.cli("up", *flags, env={"API_KEY": "of-up"}).code == 0
    station.host.ok("notify", "--test")
    assert ("of-up" in (station.host.paths.config_dir / "notify.env").read_text()) is bool(flags)


def configure_tool(station):
    """Define a profile whose program is only on the PATH of the station's terminals."""
    station.program("tool", "#!/bin/sh\nenv >tool.env; echo up; cat\n")
    profile = f'name = "p"\ncommand = ["tool"]\ncwd = "{station.work}"\nready = "pattern"\npattern = "up"'
    station.host.configure(more=f"[[profile]]\n{profile}")


def failing_reasons(host):
    return {check["reason"] for check in host.cli("doctor", "--json").json()["checks"] if not check["ok"]}


@pytest.mark.release_variants
@pytest.mark.parametrize("start", [("up",), ("restart",), ("opencode", "-d")])
def test_a_program_that_is_only_on_the_terminals_path_is_spawned(station, start):
    configure_tool(station)
    assert station.host.cli(*start, env={"API_KEY": "caller-only"}).code == 0
    station.host.ok("spawn", "p")
    assert not re.search("caller-only|AUTOSTART", (station.work / "tool.env").read_text())


def test_a_missing_program_is_reported_with_the_path_and_found_after_a_restart(station):
    host = station.host
    configure_tool(station)
    assert "/searched" in host.cli("up", env={"PATH": "/searched:/usr/bin:/bin"}).err
    assert "no-program" in failing_reasons(host)
    done = host.cli("spawn", "p")
    assert (done.code, "doctor" in done.err) == (3, True)
    assert "profile p" not in host.ok("restart").err
    host.ok("spawn", "p")


def test_up_names_the_keys_that_only_its_terminal_has(station):
    configure_tool(station)
    (station.home / ".profile").write_text("export SAME_API_KEY=s3cret OTHER_API_KEY=old\n")
    done = station.host.cli("up", env=dict.fromkeys(["SAME_API_KEY", "OTHER_API_KEY", "NEW_API_KEY"], "s3cret"))
    assert (done.code, re.findall(r"(?:SAME|OTHER|NEW)_API_KEY|s3cret", done.err)) == (
        0,
        ["NEW_API_KEY", "OTHER_API_KEY"],
    )


def test_up_and_doctor_name_a_setting_that_no_shell_expands(station):
    station.host.configure(more='[notify]\ncommand = ["echo", "$TOPIC"]')
    assert "notify.command" in station.host.ok("up").err
    checks = station.host.cli("doctor", "--json").json()["checks"]
    assert [check["ok"] for check in checks if check["reason"] == "unexpanded"] == [True]


@pytest.mark.release_variants
@pytest.mark.parametrize("as_service", [False, True])
def test_an_unreadable_login_shell_is_reported_by_up_doctor_and_the_log(station, as_service):
    host, profile = station.host, station.home / ".profile"
    configure_tool(station)
    profile.write_text("exit 1\n")
    if as_service:
        command = [*COMMAND, "up", "--foreground", "--login-env"]
        with host.paths.log_file.open("ab") as log:
            service = subprocess.Popen(command, env=host.env, stderr=log)
        wait_until("the daemon is up", lambda: statuses([host]))
    assert "login shell" in host.ok("up").err
    assert "login-shell" in failing_reasons(host)
    assert "login-shell" in host.paths.log_file.read_text()
    host.ok("spawn", "p")
    assert "LOGIN_PROBLEM" not in (station.work / "tool.env").read_text()
    profile.write_text('[ -n "$FLEETTRIO_READING_SHELL" ] || exit 1\n')
    assert "login shell" not in host.ok("restart").err
    assert "login-shell" not in failing_reasons(host)
    assert not as_service or service.wait() == 0


def test_up_in_a_start_up_file_does_not_start_itself_again(station):
    runs, host = station.folder / "runs", station.host
    variables = f"FLEETTRIO_HOME={host.paths.config_dir} PYTHONPATH={host.env['PYTHONPATH']}"
    up = f"[ $(wc -l <{runs}) -gt 2 ] || {variables} {shlex.join(COMMAND)} up"
    (station.home / ".profile").write_text(f"echo >>{runs}\n{up}\n")
    host.ok("up")
    assert runs.read_text() == "\n"


@pytest.mark.release_variants
@pytest.mark.parametrize("flags", [(), ("--stream",)])
def test_a_command_gets_the_environment_and_directory_of_its_latest_attach(station, flags):
    host, log = station.host, station.folder / "log"
    log.touch()
    station.program("job", f'#!/bin/sh\nread x; echo "$EARLIER$KEY $(pwd)" >>{log}; cat\n')
    daemon = {"EARLIER": "leaked", "PATH": host.env["PATH"].partition(":")[2]}
    host.up(daemon)
    try:
        for number, (key, cwd) in enumerate([("1", station.work), ("2", station.work), ("2", station.home)]):
            done = host.cli("attach", "--name", "j", "--take", "--command", "job", *flags, env={"KEY": key}, cwd=cwd)
            assert done.code == 0, done.err
            if number == 0:
                host.kill()
                host.up(daemon)
            host.ok("send", "j", f"message {number}")
            lines = wait_until("the command has run", lambda n=number: log.read_text().splitlines()[n:])
            assert lines == [f"{key} {cwd}"]
        (file,) = (host.paths.state_dir / "environments").iterdir()
        assert file.stat().st_mode & 0o777 == 0o600
    finally:
        host.ok("detach", "j", "--forget")
        host.ok("down")
    assert not file.exists()


@pytest.mark.release
def test_an_unexpected_error_fails_only_that_spawn(station):
    station.host.configure(more=f'[[profile]]\nname = "p"\ncommand = ["cat"]\ncwd = "{station.work}"')
    (station.bin / "sitecustomize.py").write_text(
        "from fleettrio.daemon.agents.launch.launcher import Launcher\n"
        "Launcher.launch = Launcher.end = lambda *a, **k: 1 / 0\n"
    )
    station.host.up({"PYTHONPATH": f"{station.bin}:{station.host.env['PYTHONPATH']}"})
    done = station.host.cli("spawn", "p")
    assert (done.code, "ZeroDivisionError" in done.err) == (3, True)
    assert station.host.status().broker == "standalone"
