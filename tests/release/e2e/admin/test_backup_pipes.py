"""`backup` and `restore` work in pipelines, and leave no keys in any other file."""

import os
import pty
import shlex
import stat
import subprocess

import pytest

from fleettrio.errors import FAILED, USAGE
from fleettrio.identity.keys import read_host_key
from fleettrio.testing.hosts import COMMAND, Host
from fleettrio.testing.waiting import BOUND_S
from tests.support.e2e.calls import attach, send, take_texts
from tests.support.e2e.machines import machine
from tests.support.e2e.user_terminal import FLEETTRIO, Workstation

TEXT = "saved " * 30_000
"""Makes the backup larger than a pipe's buffer."""


@pytest.fixture(scope="module")
def desk():
    with machine("desk") as host:
        host.ok("up")
        attach(host, "reader")
        send(host, "reader", TEXT)
        yield host


@pytest.fixture
def new(tmp_path):
    return Host("desk", tmp_path / "new")


@pytest.fixture
def shell(desk, new, tmp_path):
    """Run a command line in an empty folder. `desk` and `new` are the command on those hosts."""

    def run(line):
        functions = "".join(
            f"{name}() {{ FLEETTRIO_HOME={shlex.quote(host.env['FLEETTRIO_HOME'])} "
            f'FLEETTRIO_TOKEN={host.operator_token} {FLEETTRIO} "$@"; }}; '
            for name, host in (("desk", desk), ("new", new))
        )
        command = ["bash", "-o", "pipefail", "-c", functions + line]
        return subprocess.run(
            command, env=desk.env, cwd=tmp_path, timeout=2 * BOUND_S, umask=0o022, input=b"", capture_output=True
        )

    return run


def files_with_key(host, *folders):
    """Return the files, other than key files, that hold the host's secret key."""
    seed = read_host_key(host.paths).seed.encode()
    files = (file for folder in (host.paths.config_dir, *folders) for file in folder.rglob("*") if file.is_file())
    return [file for file in files if file.name != "host.json" and seed in file.read_bytes()]


def test_pipeline_typed_at_a_terminal_moves_a_running_host(room):
    with Workstation(room) as station, machine("alpha") as new:
        station.host.up()
        reader = attach(station.host, "reader")
        queued = send(station.host, "reader", TEXT).msg_id
        pane, home = station.terminal(), new.env["FLEETTRIO_HOME"]
        station.start(pane, f'backup - | gzip | gunzip | FLEETTRIO_HOME={home} {FLEETTRIO} restore -; echo "exit=$?"')
        station.wait_screen(pane, "exit=0")
        assert list(station.work.iterdir()) == []
        assert files_with_key(station.host, new.paths.config_dir) == []
        new.ok("up")
        new.ok("resume", "--all")
        assert take_texts(new, reader) == {TEXT: queued}


@pytest.mark.parametrize(
    "line",
    [
        "desk backup /dev/stdout | new restore /dev/stdin",
        "desk backup >(new restore -) && wait $!",
        "new restore <(desk backup -)",
        "mkfifo pipe; desk backup pipe & new restore pipe && wait $! && test -p pipe",
    ],
)
def test_other_names_of_a_pipe_work(desk, new, shell, tmp_path, line):
    done = shell(line)
    assert done.returncode == 0, done.stderr
    assert read_host_key(new.paths) == read_host_key(desk.paths)
    assert files_with_key(desk, tmp_path) == []


@pytest.mark.parametrize("line", ["desk backup - > ./-", "desk backup /dev/stdout > ./-", "desk backup ./-"])
def test_redirected_backup_is_private_and_holds_no_message(new, shell, tmp_path, line):
    assert shell(line).returncode == 0
    new.ok("restore", "./-", cwd=tmp_path)
    assert stat.S_IMODE((tmp_path / "-").stat().st_mode) == 0o600
    assert (tmp_path / "-").stat().st_size % 512 == 0


def test_store_only_pipe_has_no_key_and_a_partial_one_is_refused(desk, new):
    data = desk.ok("backup", "-", "--store-only").out
    assert read_host_key(desk.paths).seed.encode() not in data
    new.ok("restore", "-", given=desk.ok("backup", "-").out)
    before = new.paths.store.read_bytes()
    for partial in (b"", b"not a backup", data[: len(data) // 2], data[:-1]):
        refused = new.cli("restore", "-", given=partial)
        assert (refused.code, "/dev/stdin" in refused.err, new.paths.store.read_bytes()) == (FAILED, True, before)
    new.ok("restore", "-", given=data)
    assert list(new.paths.state_dir.glob(".*draft*")) == []


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("desk backup - | head -c 1 > /dev/null", FAILED),
        ("desk backup - > /dev/full", FAILED),
        ("desk backup - >&-", FAILED),
        ("desk backup - --json", USAGE),
        ("{ desk backup - 2>&1; } | cat >&2", USAGE),
        ("desk restore - < /dev/null", FAILED),  # its daemon is running
        (
            "mkfifo pipe; cat pipe & new backup pipe; code=$?; wait; exit $code",
            FAILED,
        ),  # the reader is not left waiting
    ],
)
def test_failure_is_reported_and_leaves_nothing(desk, shell, tmp_path, line, code):
    done = shell(line)
    assert (done.returncode, done.stdout, done.stderr[:6]) == (code, b"", b"error:")
    assert files_with_key(desk, tmp_path) == []


@pytest.mark.parametrize("line", ["backup -", "backup /dev/stdout", "restore -", "restore /dev/stdin"])
def test_terminal_is_refused(desk, new, line):
    host = desk if line.startswith("backup") else new
    env = host.env | {"FLEETTRIO_TOKEN": host.operator_token}
    controller, terminal = pty.openpty()
    with open(controller, "rb", buffering=0) as screen, open(terminal, "wb") as stream:
        done = subprocess.run([*COMMAND, *line.split()], env=env, stdin=stream, stdout=stream, timeout=2 * BOUND_S)
        assert done.returncode == USAGE
        os.set_blocking(controller, False)
        assert screen.read(1) is None


@pytest.mark.needs_root
def test_another_users_pipe_gets_no_backup(desk, tmp_path):
    os.mkfifo(pipe := tmp_path / "backup.db")
    os.chown(pipe, 12345, 12345)
    assert desk.cli("backup", str(pipe), "--force").code == FAILED


def test_commands_that_are_killed_at_a_stalled_pipe_leave_no_keys(desk, new, tmp_path):
    with desk.popen("backup", "-") as backup:
        assert backup.stdout.read(6) == b"SQLite"
        backup.kill()
    data = desk.ok("backup", "-").out
    with subprocess.Popen([*COMMAND, "restore", "-"], env=new.env, stdin=subprocess.PIPE) as restore:
        restore.stdin.write(data + bytes(1024 * 1024))  # returns once the backup itself has been read
        restore.stdin.flush()
        restore.kill()
    assert files_with_key(desk, tmp_path) == []
