"""Reading the environment of real login shells, with start-up files as people write them."""

import os
import shutil

import pytest

from fleettrio._util import login_shell
from fleettrio._util.environment import AUTOSTART, LOGIN_PROBLEM
from fleettrio._util.login_shell import login_environment
from fleettrio._util.processes import wait_for_exit
from fleettrio.cli.admin.lifecycle import daemon_environment

INTERACTIVE = "case $- in *i*) {};; esac"
START_UP_FILES = {
    "bash": (".bashrc", INTERACTIVE.format("export KEY=1")),
    "zsh": (".zshrc", "export KEY=1"),
    "fish": (".config/fish/config.fish", "status is-interactive; and set -x KEY 1"),
    "tcsh": (".tcshrc", "if ($?prompt) setenv KEY 1"),
}


@pytest.fixture
def read(tmp_path):
    """Return the daemon's environment for a user with the given `.profile`."""

    def run(profile="", programs=(), **caller):
        (tmp_path / ".profile").write_text(f"{profile}\n")
        own = {"HOME": str(tmp_path), "SHELL": "/bin/sh", "PATH": os.environ["PATH"], "TMUX_TMPDIR": str(tmp_path)}
        return daemon_environment(login_environment(own | caller, programs))

    return run


@pytest.mark.parametrize("shell", ["bash", "dash"])
@pytest.mark.parametrize(
    "line",
    [
        "echo hello; echo error >&2; false",
        "read first; read second; cat",
        "exec dash",
        "read answer; exec bash",
        '[ -n "$TMUX" ] || exec tmux',
        '[ -n "$FLEETTRIO_READING_SHELL" ] || exit 1',
    ],
)
def test_variables_are_read_despite_the_rest_of_the_start_up_file(read, shell, line):
    env = read(f"export KEY='a\nb'\n{line}", SHELL=shutil.which(shell))
    assert (env["KEY"], env.get(LOGIN_PROBLEM)) == ("a\nb", None)
    assert not {"TMUX", "STY", "ZELLIJ", "FLEETTRIO_READING_SHELL"} & env.keys()


@pytest.mark.parametrize("line", ["exec bash", "bash; exit", "bash"])
def test_the_interactive_start_up_file_of_a_shell_that_takes_over_is_read(read, tmp_path, line):
    (tmp_path / ".bashrc").write_text(INTERACTIVE.format("export SECOND=2"))
    env = read(f"export FIRST=1\n{line}")
    assert (env["FIRST"], env["SECOND"], env.get(LOGIN_PROBLEM)) == ("1", "2", None)


@pytest.mark.parametrize("shell", [shell for shell in START_UP_FILES if shutil.which(shell)])
@pytest.mark.parametrize("handover", ["", "exec {}", "exec {} -l", INTERACTIVE.format("exec {}")])
def test_each_shells_interactive_variables_are_read(read, tmp_path, shell, handover):
    file, text = START_UP_FILES[shell]
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text(f"{text}\n")
    (tmp_path / ".bash_profile").write_text(". ~/.bashrc\n")
    env = read(handover.format(shell), SHELL=shutil.which("sh" if handover else shell))
    assert (env.get("KEY"), env.get(LOGIN_PROBLEM)) == ("1", None)


def test_a_slow_start_up_file_is_awaited(read):
    assert read("sleep 7; export KEY=1")["KEY"] == "1"


@pytest.mark.parametrize(("line", "key"), [(INTERACTIVE.format("exit 1"), "1"), ("exit 0", None), ("exec tmux", None)])
def test_a_start_up_file_that_ends_the_shell_is_reported(read, line, key):
    env = read(f"export KEY=1\n{line}")
    assert (env.get("KEY"), LOGIN_PROBLEM in env) == (key, True)
    assert shutil.which("tmux", path=env["PATH"])


def test_a_hanging_start_up_file_is_reported_and_leaves_no_process(read, tmp_path, monkeypatch):
    monkeypatch.setattr(login_shell, "_INTERACTIVE_LIMIT_S", 3.0)
    env = read("export KEY=1\n" + INTERACTIVE.format("sh -c 'echo $$ >~/pid; exec sleep 600'"))
    assert (env["KEY"], LOGIN_PROBLEM in env) == ("1", True)
    assert wait_for_exit(int((tmp_path / "pid").read_text()), 30)


@pytest.mark.parametrize(("shell", "is_reported"), [("/missing/zsh", True), ("/usr/sbin/nologin", False)])
def test_without_a_usable_shell_the_profile_is_read_by_sh(read, shell, is_reported):
    env = read("export KEY=1", SHELL=shell)
    assert (env["KEY"], LOGIN_PROBLEM in env) == ("1", is_reported)


def test_only_the_callers_settings_and_absolute_path_folders_are_kept(read):
    caller = {"FLEETTRIO_HOME": "/h", "API_KEY": "caller-only", LOGIN_PROBLEM: "caller-only"}
    env = read("export PATH=/login:/bin FLEETTRIO_HOME=/other", PATH=":.:bin:~/bin:/own:/bin:/own:", **caller)
    assert (env["PATH"], env["FLEETTRIO_HOME"]) == ("/login:/bin:/own", "/h")
    assert "caller-only" not in str(env)


def test_an_automatic_start_adds_only_the_folders_of_needed_programs(read, tmp_path, monkeypatch):
    for folder, program in (("needed", "tool"), ("other", "unused"), ("relative", "git")):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / program).touch(0o755)
    monkeypatch.chdir(tmp_path)
    env = read("export PATH=/login", ["tool"], PATH=f"relative:{tmp_path}/other:{tmp_path}/needed", **{AUTOSTART: "1"})
    assert (env["PATH"], AUTOSTART in env) == (f"/login:{tmp_path}/needed", False)
