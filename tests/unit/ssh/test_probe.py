"""Detection of the other machine's system, Python, tmux and fleettrio."""

import os
import shlex
import shutil
import subprocess
import sys

import pytest

from fleettrio._util.processes import is_running
from fleettrio.config import store_support
from fleettrio.config.paths import filesystem_of
from fleettrio.ssh import probe as probe_module
from fleettrio.ssh import probe_scripts
from fleettrio.ssh import shell as shell_module
from fleettrio.ssh.probe import probe
from fleettrio.ssh.shell import ConnectError
from fleettrio.testing.waiting import wait_until
from tests.support.ssh.local import LocalLogin

MINOR = f"3.{sys.version_info.minor}"


@pytest.fixture(autouse=True)
def only_the_path(monkeypatch):
    monkeypatch.setattr(probe_module, "_USUAL_FOLDERS", ())


@pytest.fixture
def box(tmp_path):
    return LocalLogin(tmp_path)


@pytest.mark.parametrize("sh", ["sh", "bash"])
def test_system_python_and_tmux_are_found_and_nothing_is_changed(tmp_path, sh):
    box = LocalLogin(tmp_path, sh)
    box.add_python_and_tmux()

    machine = probe(box)

    here = os.uname()
    assert (machine.node, machine.home, machine.platform.problem) == (here.nodename, str(box.home), "")
    assert machine.summary == f"{here.sysname} {here.machine}, Python {MINOR}, tmux 3.3a"
    assert os.path.samefile(machine.python.path, sys.executable)
    assert (machine.tmux, machine.is_tmux_first) == (f"{box.bin}/tmux", True)
    assert (machine.command, machine.has_state, machine.is_login_unread) == ((), False, False)
    assert os.listdir(box.home) == [".profile"]


@pytest.mark.parametrize(
    "fault",
    [
        "sys.version_info = (3, 14, 8)",
        "sys.version_info = (3, 16, 0)",
        "sys.modules['ssl'] = None",
        "import sqlite3; sqlite3.sqlite_version_info = (3, 33, 0)",
    ],
)
def test_unusable_python_is_passed_over(box, fault):
    wrapper = shlex.quote(f"import sys, sysconfig; {fault}; exec(sys.argv.pop(1))")
    box.program(f"python{MINOR}", f'shift 2; exec {sys.executable} -I -c {wrapper} "$@"')
    assert probe(box).python is None
    box.add_python_and_tmux()
    assert probe(box).python.version.startswith(MINOR)


def test_python_of_macos_is_never_run(box):
    (box.bin / "python3").symlink_to("/usr/bin/python3")
    box.pretend("Darwin", "arm64")
    assert probe(box).summary == "Darwin arm64, no Python, no tmux"


@pytest.mark.parametrize(("version", "is_usable"), [("3.1c", False), ("3.2", True), ("next-3.10", True), ("", False)])
def test_tmux_must_be_new_enough(box, version, is_usable):
    box.program("tmux", f"echo tmux {version}")
    assert bool(probe(box).tmux) == is_usable


def test_only_an_old_git_is_reported(box):
    for version, is_old in (("2.20.1", True), ("2.25.0", False), ("2.39.5 (Apple Git-154)", False)):
        box.program("new/git", f"echo 'git version {version}'")
        box.profile('PATH="$HOME/new:$PATH"')
        assert bool(probe(box).git_problem) == is_old


def test_new_tmux_behind_an_old_one_is_chosen(box):
    box.program("tmux", "echo tmux 3.4")
    box.program("old/tmux", "echo tmux 2.6")
    box.profile('PATH="$HOME/old:$PATH"')
    machine = probe(box)
    assert (machine.tmux, machine.is_tmux_first) == (f"{box.bin}/tmux", False)


@pytest.mark.parametrize(
    "folder",
    [
        ".fleettrio/bin",
        ".local/bin",
        ".local/share/uv/tools/fleettrio/bin",
        ".local/share/pipx/venvs/fleettrio/bin",
        "Library/Application Support/pipx/venvs/fleettrio/bin",
        "on the login path",
    ],
)
def test_users_own_installation_is_used(box, folder):
    program = box.program(f"{folder}/fleettrio", "echo ran")
    box.profile('PATH="$PATH:$HOME/on the login path"')

    machine = probe(box)

    assert (machine.command, machine.is_users_own) == ((str(program),), True)
    assert box.run("", f"cd /; {machine.program}") == "ran\n"


@pytest.mark.parametrize(
    ("shell", "file", "line"),
    [
        ("sh", ".profile", 'export FLEETTRIO_HOME="$HOME/a b"; read answer'),
        ("bash", ".bash_profile", 'case $- in *i*) export FLEETTRIO_HOME="$HOME/a b"; esac; sleep 2 &'),
        ("bash", ".bash_profile", 'export FLEETTRIO_HOME="$HOME/a b"; exec /bin/sh'),
        ("zsh", ".zshrc", 'export FLEETTRIO_HOME="$HOME/a b"'),
        ("tcsh", ".login", 'setenv FLEETTRIO_HOME "$HOME/a b"'),
        ("fish", ".config/fish/config.fish", 'set -x FLEETTRIO_HOME "$HOME/a b"'),
    ],
)
def test_command_selects_the_home_of_a_noisy_login_shell(box, shell, file, line):
    box.env["SHELL"] = shutil.which(shell)
    box.program(".fleettrio/bin/fleettrio", 'echo "$FLEETTRIO_HOME"')
    box.program(f"./{file}", f"echo -n 'welcome \x1b[2J'\n{line}")
    (box.home / "a b/state").mkdir(parents=True)

    machine = probe(box)

    assert (machine.is_login_unread, machine.has_state) == (False, True)
    for command in (shlex.join(machine.command), machine.program):
        assert box.run("", command) == f"{box.home}/a b\n"


def test_start_up_file_that_hangs_is_ended(box, monkeypatch):
    monkeypatch.setattr(probe_scripts, "_LOGIN_LIMITS_S", (2, 30))
    box.program(".fleettrio/bin/fleettrio", "")
    hang = "/bin/sh -c 'echo $$ > pid; exec sleep 600'"
    box.profile(f"export XDG_STATE_HOME=/scratch; case $- in *i*) {hang}; esac")

    machine = probe(box)

    assert (machine.is_login_unread, machine.command[:2]) == (True, ("env", "XDG_STATE_HOME=/scratch"))
    pid = int((box.home / "pid").read_text())
    wait_until("it has ended", lambda: not is_running(pid))


def test_timer_of_the_login_shell_does_not_outlive_the_probe(box):
    box.program("sleep", f"echo $$ > pid; exec {shutil.which('sleep')} 600")
    box.profile("until [ -s pid ]; do :; done")

    probe(box)

    pid = int((box.home / "pid").read_text())
    wait_until("it has ended", lambda: not is_running(pid))


def test_variables_of_ssh_are_used_if_the_login_shell_exits(box):
    box.env["FLEETTRIO_HOME"] = "/scratch"
    box.program(".fleettrio/bin/fleettrio", "")
    box.profile("exit 0")
    machine = probe(box)
    assert (machine.is_login_unread, machine.command[:2]) == (True, ("env", "FLEETTRIO_HOME=/scratch"))


def test_text_that_is_not_printable_is_dropped(box):
    box.program("tmux", r"printf 'tmux 3.4 \033]0;title\007'")
    assert probe(box).summary.endswith("no tmux")
    box.program("uname", r"printf 'box\033[2J'")
    with pytest.raises(ConnectError) as refused:
        probe(box)
    assert (refused.value.reason, str(refused.value).isprintable()) == ("unsupported-platform", True)


@pytest.mark.parametrize(("made_for", "made_on"), [("Linux aarch64 glibc", "box"), ("Linux x86_64 glibc", "twin")])
def test_copy_of_another_machine_that_does_not_run_is_refused(box, made_for, made_on):
    box.pretend("Linux", "x86_64", "glibc 2.36")
    (box.data / "builds/one").mkdir(parents=True)
    (box.data / "builds/one/installed-by-connect").write_text(f"0.4.0\n{made_for}\n{made_on}\n")
    (box.data / "current").symlink_to("builds/one")
    with pytest.raises(ConnectError) as refused:
        probe(box)
    assert refused.value.reason == "shared-home"
    box.program(".fleettrio/bin/fleettrio", "")
    assert probe(box).is_users_own


def test_state_folder_is_the_one_that_fleettrio_uses(box):
    code = "import os; from fleettrio._util.locations import home_folders as h; os.makedirs(h(os.environ)[1])"
    for variables in ({}, {"XDG_STATE_HOME": f"{box.home}/x"}, {"FLEETTRIO_HOME": "~/y"}):
        box.env |= variables
        assert not probe(box).has_state
        subprocess.run([sys.executable, "-c", code], env=box.env, check=True)
        assert probe(box).has_state


def test_state_folder_on_a_network_filesystem_is_refused_before_it_exists(box, monkeypatch):
    monkeypatch.setattr(store_support, "_NETWORK", {filesystem_of(box.home)})
    box.pretend("Linux", "x86_64", "glibc 2.34")
    with pytest.raises(ConnectError) as refused:
        probe(box)
    assert (refused.value.reason, os.listdir(box.home)) == ("unsupported-platform", [".profile"])
    box.profile("export FLEETTRIO_HOME=/proc/elsewhere")
    assert probe(box).node == "box"


def test_shared_login_that_has_gone_silent_is_closed(box, monkeypatch):
    monkeypatch.setattr(shell_module, "MARKER_LIMIT_S", 0)
    monkeypatch.setattr(box, "argv", lambda *_: ["sleep", "600"])
    (box.folder / box._socket).touch()
    with pytest.raises(ConnectError) as lost:
        probe(box)
    assert (lost.value.reason, box.is_open) == ("ssh", False)
