"""`doctor` detects faults and suggests fixes; `up` and `down` start and stop the daemon."""

import contextlib
import fcntl
import os
import pathlib
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Iterator

import pytest

from fleettrio import schema
from fleettrio._util.locks import lock_path
from fleettrio.cli.admin.lifecycle import daemon_environment
from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.store.lock import hold_lock
from fleettrio.identity.private_files import write_private
from fleettrio.testing.ports import held_port
from tests.support.cli.canned import status
from tests.support.cli.fake_daemon import Cli, FakeDaemon


@pytest.fixture
def key_file(home: pathlib.Path) -> pathlib.Path:
    keys = home / "state" / "keys"
    keys.mkdir(mode=0o700, parents=True)
    file = keys / "host.json"
    file.write_text("{}")
    file.chmod(0o600)
    return file


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    """Listen on a port that accepts connections but never responds."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


def checks(cli: Cli) -> dict[str, schema.Check]:
    report = cli("doctor", "--json").decoded(schema.DoctorReport)
    return {check.name: check for check in report.checks}


def use_broker(home: pathlib.Path, port: int) -> None:
    (home / "fleettrio.toml").write_text(f'[broker]\nuris = ["amqp://u:secret@127.0.0.1:{port}/"]\n')


def test_doctor_runs_offline_checks_without_a_daemon(cli: Cli, key_file: pathlib.Path) -> None:
    found = checks(cli)
    assert found["host key"].ok
    assert found["tmux"].ok
    assert found["python"].ok
    assert not found["daemon"].ok
    assert found["daemon"].fix == "fleettrio up"
    result = cli("doctor")
    assert result.code == 3
    assert "→ fleettrio up" in result.text
    assert all(len(line) <= 80 for line in result.text.splitlines())


def test_doctor_includes_daemon_checks(cli: Cli, daemon: FakeDaemon, key_file: pathlib.Path) -> None:
    daemon.answers["doctor"] = schema.DoctorReport([schema.Check("clock", False, "beta is 120 s off", "set the clock")])
    result = cli("doctor")
    assert result.code == 3
    assert "beta is 120 s off" in result.text
    assert "→ set the clock" in result.text
    assert checks(cli)["daemon"].ok


@pytest.mark.parametrize(("what", "mode"), [("file", 0o644), ("folder", 0o755)])
def test_doctor_suggests_chmod_for_exposed_key(cli: Cli, key_file: pathlib.Path, what: str, mode: int) -> None:
    target = key_file if what == "file" else key_file.parent
    good = target.stat().st_mode & 0o777
    target.chmod(mode)
    found = checks(cli)["host key"]
    assert not found.ok
    assert f"{mode:04o}" in found.detail
    assert found.fix == f"chmod {good:o} {target}"


def test_missing_key_is_a_problem_only_with_a_broker_or_store(cli: Cli, home: pathlib.Path) -> None:
    assert checks(cli)["host key"].ok
    use_broker(home, 1)
    assert checks(cli)["host key"].fix == "fleettrio init"
    (home / "fleettrio.toml").unlink()
    store = resolve_paths({"FLEETTRIO_HOME": str(home)}).store
    store.parent.mkdir(parents=True, exist_ok=True)
    store.touch()
    assert not checks(cli)["host key"].ok


def test_doctor_detects_symlinked_key(cli: Cli, key_file: pathlib.Path) -> None:
    key_file.rename(key_file.with_name("real"))
    key_file.symlink_to("real")
    assert "symlink" in checks(cli)["host key"].detail


def test_doctor_detects_unusable_store(cli: Cli, home: pathlib.Path) -> None:
    store = resolve_paths({"FLEETTRIO_HOME": str(home)}).store
    store.parent.mkdir(parents=True, exist_ok=True)
    assert "store file" not in checks(cli)
    with contextlib.closing(sqlite3.connect(store)) as database:
        database.execute("PRAGMA user_version = 999")
    found = checks(cli)["store file"]
    assert not found.ok
    assert "999" in found.detail.replace(str(store), "")
    assert found.fix
    store.write_bytes(b"this is no database" * 100)
    assert "not a database" in checks(cli)["store file"].detail


def test_up_rejects_world_writable_state_directory(cli: Cli, home: pathlib.Path) -> None:
    state = resolve_paths({"FLEETTRIO_HOME": str(home)}).state_dir
    state.mkdir(parents=True, exist_ok=True)
    state.chmod(0o777)
    result = cli("up")
    stderr = " ".join(result.err.split())
    assert result.code == 3, result
    assert f"chmod 700 {state}" in stderr


def test_doctor_lists_every_config_error(cli: Cli, home: pathlib.Path) -> None:
    (home / "fleettrio.toml").write_text('[broker]\nurls = ["x"]\n[limits]\nbody_bytes = 5\n')
    result = cli("doctor")
    assert result.code == 3
    assert "broker.urls" in result.text
    assert "limits.body_bytes" in result.text


def test_doctor_detects_broker_down_without_showing_password(cli: Cli, home: pathlib.Path) -> None:
    with held_port() as closed_port:
        port = closed_port.getsockname()[1]
        use_broker(home, port)
        result = cli("doctor")
    assert f"127.0.0.1:{port}" in result.text
    assert "refused" in result.text
    assert "secret" not in result.text + result.err


def test_doctor_detects_hung_broker(cli: Cli, home: pathlib.Path, listener: socket.socket) -> None:
    use_broker(home, listener.getsockname()[1])
    found = checks(cli)["broker port"]
    assert not found.ok
    assert " 2 s" in found.detail, "the detail gives the timeout"


def test_doctor_detects_missing_tmux(cli: Cli, key_file: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setenv("HOME", str(key_file.parent))
    found = checks(cli)["tmux"]
    assert not found.ok
    assert "install tmux" in found.fix


@pytest.mark.parametrize(
    ("target", "value", "named"),
    [
        ("sqlite3.sqlite_version_info", (3, 33, 0), "3.34"),
        ("fleettrio.config.store_support.filesystem_of", lambda _: "lustre", "lustre"),
    ],
)
def test_machine_that_cannot_keep_a_store_is_refused_before_any_change(cli, home, monkeypatch, target, value, named):
    monkeypatch.setattr(target, value)
    monkeypatch.setenv("PATH", "/nowhere")
    before = sorted(home.rglob("*"))
    for words in (["up"], ["up", "--with-broker"], ["restart"], ["connect", "box"], ["join", "x"]):
        result = cli(*words)
        assert (result.code, named in result.err) == (3, True), words
    found = checks(cli)["store"]
    assert (found.ok, named in found.detail, sorted(home.rglob("*"))) == (False, True, before)

    store = resolve_paths(os.environ).store  # one that an earlier release created still opens
    store.parent.mkdir(parents=True, exist_ok=True)
    store.touch()
    with hold_lock(store):
        assert named in checks(cli)["store"].detail
    store.write_text("damaged" * 1_000)
    found = checks(cli)
    assert (named in found["store"].detail, found["store file"].reason) == (True, "corrupt")


def test_doctor_detects_missing_extension(cli: Cli, key_file: pathlib.Path) -> None:
    env = {**os.environ, "FLEETTRIO_NO_EXTENSIONS": "1"}
    done = subprocess.run(
        [sys.executable, "-m", "fleettrio", "doctor"], capture_output=True, timeout=180, check=False, env=env
    )
    assert done.returncode == 3
    assert [b"extension", b"problem"] in [line.split()[:2] for line in done.stdout.splitlines()]


def test_doctor_detects_unreachable_daemon_holding_the_lock(
    cli: Cli, home: pathlib.Path, key_file: pathlib.Path
) -> None:
    lock = lock_path(resolve_paths({"FLEETTRIO_HOME": str(home)}).store)
    with lock.open("w") as held:
        held.write("4711\n")
        held.flush()
        fcntl.flock(held, fcntl.LOCK_EX)
        found = checks(cli)["home"]
    assert not found.ok
    assert "4711" in found.detail
    assert found.reason == "locked"
    assert checks(cli)["home"].ok


def test_up_reports_running_daemon(cli: Cli, daemon: FakeDaemon, snapshot) -> None:
    daemon.answers["doctor"] = schema.DoctorReport([])
    daemon.answers["status"] = status()
    result = cli("up")
    assert result.code == 0
    snapshot("up_running", result.text.replace(str(os.getpid()), "PID"))
    assert result.err == ""


def test_up_warns_when_broker_is_kept_off(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["doctor"] = schema.DoctorReport([])
    daemon.answers["status"] = status(broker="kept-off", broker_detail="safe mode after 3 crashes")
    result = cli("up")
    assert result.code == 0
    assert "kept-off" in result.err
    assert "safe mode" in " ".join(result.err.split())
    assert cli("up", "--wait-ready").code == 8


def test_up_can_wait_for_the_broker(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["status"] = [status(broker="connecting"), status(broker="connected")]
    assert cli("up", "--wait-ready").code == 0
    daemon.answers["status"] = status(broker="refused-login")
    result = cli("up", "--wait-ready")
    assert result.code == 8
    assert "hint: fleettrio doctor" in result.err


def test_up_with_invalid_config_names_the_key_and_starts_nothing(cli: Cli, home: pathlib.Path) -> None:
    (home / "fleettrio.toml").write_text("[hots]\n")
    result = cli("up")
    assert result.code == 3
    assert "error: hots:" in result.err
    assert not (home / "state").exists()


def test_up_shows_daemon_log_when_start_fails(cli: Cli, key_file: pathlib.Path) -> None:
    key_file.parent.chmod(0o755)
    result = cli("up")
    assert result.code == 3
    assert "0755" in result.err
    assert result.err.count("error: ") == 2, "the daemon's logged error, then the command's own"
    assert "hint: fleettrio doctor" in result.err


def test_up_rejects_symlinked_run_directory(cli: Cli, home: pathlib.Path, tmp_path: pathlib.Path) -> None:
    (home / "run").symlink_to(tmp_path)
    for args in (["up"], ["up", "--foreground"]):
        with cli.start(*args) as up:
            _, err = up.communicate(timeout=180)
        assert up.returncode == 3
        assert bytes(home / "run") in err
        assert b"symlink" in err
        assert b"hint:" in err
        assert b"Traceback" not in err


def test_up_and_down_control_a_real_daemon(cli: Cli, home: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with cli.start("up", "--wait-ready") as up:
        out, err = up.communicate(timeout=180)
    try:
        assert up.returncode == 0, err
        assert b"standalone" in out
        monkeypatch.setenv("FLEETTRIO_TOKEN", (home / "state" / "keys" / "operator.token").read_text().strip())
        assert cli("status", "--json").decoded(schema.Status).host
        assert cli("status", "--check").code == 0
    finally:
        down = cli("down")
    assert down.code == 0, down.err
    assert cli("status").code == 7


def test_daemon_does_not_inherit_caller_identity() -> None:
    env = {"PATH": "/bin", "FLEETTRIO_TOKEN": "t", "CLAUDECODE": "1", "FLEETTRIO_HOME": "/h"}
    assert daemon_environment(env) == {"PATH": "/bin", "FLEETTRIO_HOME": "/h"}


def test_down_without_a_daemon_succeeds(cli: Cli) -> None:
    assert cli("down").code == 0


def test_down_waits_for_process_exit(cli: Cli, daemon: FakeDaemon) -> None:
    program = "import signal; print('ready', flush=True); signal.pause()"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()

        def end(_params: schema.Empty) -> schema.Done:
            process.terminate()
            return schema.Done("ended in 0.2 s")

        daemon.answers |= {"hello": schema.Welcome("alpha", "0.1.0", "", "", False, "", process.pid), "down": end}
        result = cli("down")
    assert (result.code, result.text) == (0, "ended in 0.2 s\n")


def test_doctor_fix_clock_calls_accept_clock(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["accept_clock"] = schema.Done("clock accepted")
    result = cli("doctor", "--fix", "clock")
    assert (result.code, result.text) == (0, "clock accepted\n")


def test_member_behind_an_ssh_link_never_dials_the_port_in_its_uris(cli: Cli, home: pathlib.Path, listener) -> None:
    uri = f"amqps://127.0.0.1:{listener.getsockname()[1]}/fleet"
    (home / "fleettrio.toml").write_text(f'[broker]\nuris = ["{uri}"]\nsocket = "broker.sock"\n')
    assert checks(cli)["broker port"].ok
    listener.setblocking(False)
    with pytest.raises(BlockingIOError):
        listener.accept()


def test_unreadable_links_are_reported_without_a_daemon(cli: Cli) -> None:
    write_private(resolve_paths(os.environ).links_file, b"{", replace=True)
    check = checks(cli)["ssh links"]
    assert (check.ok, check.reason) == (False, "ssh-unreadable")
