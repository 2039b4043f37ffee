"""Every command works in a deleted working directory, or names that as the cause."""

import contextlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import fleettrio
from fleettrio.testing.hosts import Host

WORKS = [
    *("", "--help", "list", "status", "doctor", "ping alpha", "notify", "prune", "init", "host list", "up", "mcp"),
    *("config show", "config check", "config path", "broker plan", "broker permissions beta", "regions", "dlq list"),
    *("send human x", "send human x --after 1h", "send human --file /etc/passwd", "reply 0000 x", "broadcast x"),
    *("ask nobody x", "answer 0000 x", "inbox", "inbox --take", "show @last", "trace @last", "cancel 0000"),
    *("attach --name w", "token create --name w", "detach w", "spawn none --no-wait", "stop none", "claim k"),
    *("release k", "pause human", "resume human", "setup claude --dry-run", "uninstall", "bench --help", "demo --help"),
]
REFUSED = [
    *("claude", "codex -d", "opencode -d", "attach --command cat", "spawn none --cwd sub", "send human x --path a"),
    *("send human x --on-stale drop", "send human --file a", "reply @last --file ./a", "broadcast --file=a"),
    *("ask human --file a", "answer 0000 --file a", "host import a", "broker check --user u --password-file a"),
    *("bench micro --json a", "bench plot a.csv", "backup a", "restore a"),
]


@pytest.fixture(scope="module")
def host():
    with tempfile.TemporaryDirectory(prefix="ft-", dir="/tmp") as folder:
        host = Host("alpha", Path(folder) / "home")
        for name in ("claude", "codex", "opencode"):
            (Path(folder) / name).write_text("#!/bin/sh\n")
            (Path(folder) / name).chmod(0o755)
        host.env |= {"HOME": folder, "PATH": f"{folder}{os.pathsep}{host.env['PATH']}"}
        host.configure()
        host.up()
        try:
            yield host
        finally:
            host.stop()


def run_python(host, *arguments, directory=None):
    """Run Python in `directory`, or else in a deleted one."""
    env = host.env | {"FLEETTRIO_TOKEN": host.operator_token}
    command = [sys.executable, *arguments]
    with tempfile.TemporaryDirectory() as deleted, contextlib.chdir(deleted):
        os.rmdir(deleted)
        done = subprocess.run(command, env=env, cwd=directory, input="", capture_output=True, text=True, timeout=120)
    assert "Traceback" not in done.stderr
    return done


def run(host, line, directory=None):
    return run_python(host, "-m", "fleettrio", *line.split(), directory=directory)


def test_no_import_needs_the_directory(host):
    """The commands of the tables are forked after their imports."""
    root = Path(fleettrio.__file__).parent
    files = [file.relative_to(root.parent) for file in (root / "cli").rglob("[!_]*.py")]
    names = [".".join(file.with_suffix("").parts) for file in files]
    assert run_python(host, "-c", f"import {', '.join(names)}").returncode == 0


def test_command_does_not_need_the_directory(host, tmp_path):
    for line in WORKS:
        done = run(host, line)
        assert done.returncode == 0 or done.returncode == run(host, line, tmp_path).returncode, line
        assert "deleted" not in done.stderr, line


def test_command_names_the_deleted_directory(host):
    for line in REFUSED:
        done = run(host, line)
        assert done.returncode in (2, 3), line
        assert (done.stderr.count("error: "), "deleted" in done.stderr) == (1, True), line


@pytest.mark.release
@pytest.mark.real_exec
def test_daemon_stops_and_starts(host):
    host.stop()
    try:
        assert run(host, "up").returncode == 0
        assert run(host, "send human x").returncode == 0
    finally:
        assert run(host, "down").returncode == 0
        host.up()
