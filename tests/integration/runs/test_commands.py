import os
import subprocess
import sys
from unittest import mock

import pytest

from fleettrio._util.output_tail import OutputTail
from fleettrio._util.processes import status_of
from fleettrio._util.shell_commands import Result, Wrapper, end_commands, run_command
from fleettrio.config.paths import resolve_paths
from fleettrio.config.settings import load_config
from fleettrio.daemon.agents.launch.sandbox import agent_command
from fleettrio.errors import ConfigError
from fleettrio.runs.runner.workspace import Workspace
from fleettrio.testing.waiting import wait_until
from tests.support.run_repository import RunRepository, make_source

SERVERS = "(setsid sleep 600 & echo $! > new); (env -i sleep 600 & echo $! >> new); mv new pids"
PROFILE = """
[[profile]]
name = "boxed"
command = ["sh", "-c"]
cwd = "/"
env = { GREETING = "hello" }
sandbox = ["bwrap", "--unshare-all", "--cap-drop", "ALL", "--ro-bind", "/", "/", "--dev", "/dev", "{mounts}"]
"""


def run(line, cwd, wrapper=None, limit_s=600, is_cancelled=bool, keep=False):
    return run_command(line, cwd, wrapper or Wrapper(), limit_s, is_cancelled, keep=keep)


def survivors(folder):
    pids = map(int, (folder / "pids").read_text().split())
    return [pid for pid in pids if (status := status_of(pid)) and not status.is_zombie]


def test_a_command_has_no_token_terminal_or_input(tmp_path, monkeypatch):
    for name in ("FLEETTRIO_TOKEN", "FLEETTRIO_BROKER_PASSWORD", "GIT_DIR"):
        monkeypatch.setenv(name, "withheld")
    line = "env | grep withheld; cat; (: < /dev/tty) 2> /dev/null || echo out; echo error >&2; exit 7"
    assert run(line, tmp_path) == Result(7, "out\nerror\n")


def test_only_the_end_of_the_output_is_kept(tmp_path):
    result = run(r"head -c 5000000 /dev/zero | tr '\0' '\377'; echo end", tmp_path)
    assert result.output.endswith("end\n")
    assert 16_000 < len(result.output.encode()) <= 16_384


def test_the_cut_leaves_no_part_of_a_word(tmp_path):
    result = run("yes q8Zr-41xWm0pLk | head -n 5000", tmp_path)
    assert set(result.output.splitlines()) == {"[earlier output was cut]", "", "q8Zr-41xWm0pLk"}


def test_escape_sequences_and_overwritten_text_take_no_space():
    plain = {
        b"\x1b[1;32mok\x1b[0m\x1b(B\r\n": "ok\n",
        b"\x1b]8;;" + b"x" * 200 + b"\x1b\\link\x1b]8;;\x07\n": "link\n",
        b"\x1b]0;endless title\nnext": "\nnext",
        b"first\n" + b"10%\r" * 50 + b"\x1b[2Kdone\r": "first\ndone",
        b"-\x1b[1G\x1b[0K\xc3\xa9\x1b[": "\xe9",
        b"\x1b[32m.\x1b[0m" * 40: "." * 40,
    }
    for data, text in plain.items():
        for size in (1, 2, 3, 7, len(data)):
            tail = OutputTail(40)
            for start in range(0, len(data), size):
                tail.add(data[start : start + size])
            assert tail.text() == text


@pytest.mark.parametrize("line", ["yes", "sleep 600", "exec sleep 600 >&- 2>&-"])
def test_a_command_is_stopped_at_its_limit(tmp_path, line):
    assert run(line, tmp_path, limit_s=0.2).code is None


def test_a_missing_folder_or_wrapper_is_a_result(tmp_path):
    assert run("true", tmp_path / "missing").code is None
    assert run("true", tmp_path, Wrapper((str(tmp_path / "missing"),))).code is None


def test_servers_end_after_a_success(tmp_path):
    assert run(SERVERS, tmp_path).code == 0
    wait_until("they have ended", lambda: not survivors(tmp_path))


@pytest.mark.parametrize("keep", [False, True])
def test_servers_end_after_a_cancellation(tmp_path, keep):
    assert run(f"{SERVERS}; sleep 600", tmp_path, is_cancelled=(tmp_path / "pids").exists, keep=keep).code is None
    assert not survivors(tmp_path)


def test_a_kept_server_goes_on_writing_while_later_commands_use_it(tmp_path):
    server = "(read _ < request; head -c 3000000 /dev/zero && echo served > reply; exec sleep 600) & echo $! >> pids"
    assert run(f"mkfifo request reply; {SERVERS}; {server}", tmp_path, keep=True).code == 0
    assert run("echo > request; cat reply", tmp_path, limit_s=60, keep=True) == Result(0, "served\n")
    assert len(survivors(tmp_path)) == 3
    end_commands(tmp_path)
    wait_until("they have ended", lambda: not survivors(tmp_path))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the stamp")
def test_a_daemon_without_an_environment_ends_and_a_stranger_in_the_folder_stays(tmp_path):
    line = "mkfifo up; env -i setsid -f sh -c 'echo $$ > up; cd /; exec sleep 600'; cat up > pids"
    assert run(line, tmp_path, keep=True).code == 0
    with subprocess.Popen(["cat"], cwd=tmp_path, env={}, stdin=subprocess.PIPE, start_new_session=True) as stranger:
        program = f"import sys; from {run_command.__module__} import *; end_commands(sys.argv[1])"
        subprocess.run([sys.executable, "-c", program, tmp_path], check=True)
        assert (survivors(tmp_path), stranger.poll()) == ([], None)


def test_gradle_keeps_its_options_and_gets_no_daemon(tmp_path):
    result = run("echo $GRADLE_OPTS", tmp_path, Wrapper(env={"GRADLE_OPTS": "-Xmx1g"}))
    assert result.output == "-Xmx1g -Dorg.gradle.daemon=false\n"


def test_the_next_runner_ends_what_a_killed_one_left(tmp_path):
    program = f"import sys; from {run_command.__module__} import *; run_command(*sys.argv[1:], Wrapper(), 600, bool)"
    subprocess.run([sys.executable, "-c", program, f"{SERVERS}; kill -9 $PPID; sleep 600", tmp_path])
    end_commands(tmp_path / "another")
    assert len(survivors(tmp_path)) == 2
    end_commands(tmp_path)
    assert not survivors(tmp_path)


def test_a_sandbox_shows_commands_and_agents_only_their_checkout(tmp_path):
    paths = resolve_paths({"FLEETTRIO_HOME": str(tmp_path / "home")})
    paths.config_dir.mkdir(parents=True)
    paths.config_file.write_text(PROFILE)
    work = RunRepository(paths.runs_dir / "id", make_source(tmp_path / "source"))
    work.checkout.reset(work.base)
    work.repository.checkout("two").reset(work.base)
    cwd = work.path / "src"
    stored = mock.Mock(plan="", folder="src")
    store = mock.Mock(folder=paths.runs_dir / "id", run=lambda: stored)
    workspace = Workspace(paths, store, work.repository, work.path.name, "boxed")
    wrapper = workspace.shell().wrapper(Wrapper().argv)
    assert agent_command(load_config({}, paths).profiles[0], cwd, None, paths, os.environ)[:-2] == wrapper.argv[:-2]
    line = """
    cd ..; echo $GREETING > a; git diff --name-only; git describe --abbrev=0
    for path in .git/x ../../repo.git/objects/x; do touch $path 2> /dev/null && echo written; done
    cd ../..; echo */*
    """
    assert run(line, cwd, wrapper) == Result(0, "a\nv1\ncheckouts/one repo.git/objects\n")
    assert work.has("hello", work.checkout.snapshot("x").commit)

    paths.config_file.write_text("")
    with pytest.raises(ConfigError):
        workspace.shell()
