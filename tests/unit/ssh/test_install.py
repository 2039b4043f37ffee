"""Installing, upgrading and repairing the copy on the other machine. The dependencies come from this environment."""

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import psutil
import pytest

from fleettrio import __version__
from fleettrio._util.build_id import build_id
from fleettrio.deploy.downloads.child import DownloadError, Reporter
from fleettrio.ssh import bundle
from fleettrio.ssh import install as install_module
from fleettrio.ssh import probe as probe_module
from fleettrio.ssh.archive import Archive
from fleettrio.ssh.install import install
from fleettrio.ssh.probe import probe
from fleettrio.ssh.shell import ConnectError
from tests.support.ssh.local import LocalLogin


@pytest.fixture
def box(tmp_path, monkeypatch):
    def install_wheels(folder, *_, **__):
        shutil.copytree(Path(psutil.__file__).parent, folder / "psutil", ignore=shutil.ignore_patterns("__pycache__"))

    monkeypatch.setattr(probe_module, "_USUAL_FOLDERS", ())
    monkeypatch.setattr(bundle, "install_wheels", install_wheels)
    login = LocalLogin(tmp_path)
    login.add_python_and_tmux()
    login.env["PYTHONPATH"] = sysconfig.get_path("purelib")
    return login


def use_small_package(tmp_path, monkeypatch):
    """Replace the package that is copied with the few modules that activate a build, and return its folder."""
    small = tmp_path / "small"
    for name in ("__init__.py", "_util/own_copy.py", "_util/process_list.py", "ssh/activate.py"):
        (small / name).parent.mkdir(exist_ok=True)
        shutil.copy(bundle._PACKAGE / name, small / name)
    monkeypatch.setattr(bundle, "_PACKAGE", small)
    return small


def make_runnable(package):
    """Add stand-ins for the modules that the trial of a build loads."""
    modules = dict.fromkeys(("cli/main.py", "daemon/main.py", "daemon/mcp/server.py", "ssh/far_end.py"), "")
    modules["_accel.py"] = 'IMPLEMENTATION = "pure"'
    modules["_util/build_id.py"] = f"def build_id(): return {build_id()!r}"
    for name, text in modules.items():
        (package / name).parent.mkdir(parents=True, exist_ok=True)
        (package / name).write_text(text)


@pytest.fixture
def old_build(box, tmp_path, monkeypatch):
    """An earlier build, and a new one that is small and does not run. The test must leave the first as it is."""
    (box.data / "builds/old").mkdir(parents=True)
    (box.data / "current").symlink_to("builds/old")
    (box.data / "partial-of-a-killed-copy").mkdir()
    use_small_package(tmp_path, monkeypatch)
    yield
    assert (os.readlink(box.data / "current"), os.listdir(box.data / "builds")) == ("builds/old", ["old"])
    assert sorted(os.listdir(box.data)) == ["builds", "builds.lock", "current"]
    assert not (box.home / ".local/bin").exists()


def run_install(box, notes=None):
    return install(box, probe(box), Reporter(note=([] if notes is None else notes).append))


def failure(box):
    with pytest.raises(ConnectError) as failed:
        run_install(box)
    assert failed.value.hint
    return failed.value


def python_there(box, code, build="current"):
    return box.run("", shlex.join([str(box.data / build / "bin/python"), "-c", code])).splitlines()


@pytest.mark.parametrize(
    "system",
    [
        ("Linux", "x86_64", "glibc 2.17"),
        ("Linux", "armv7l", "glibc 2.36"),
        ("Darwin", "x86_64"),
        ("FreeBSD", "amd64"),
    ],
)
def test_unsupported_platform_is_refused_before_any_change(box, system):
    box.pretend(*system)
    assert (failure(box).reason, os.listdir(box.home)) == ("unsupported-platform", [".profile"])


def test_musl_without_python_is_refused_before_any_change(box):
    (box.bin / "python3").unlink()
    box.pretend("Linux", "x86_64")
    box.program("getconf", r"printf '64.\nfleettrio-fact musl=1.2.5'")  # the loader in /lib cannot be faked
    error = failure(box)
    assert (error.reason, "apk add" in error.hint, os.listdir(box.home)) == ("unsupported-platform", True, [".profile"])


def test_damaged_copy_of_a_newer_release_is_not_replaced(box):
    machine = probe(box)
    (box.data / "builds/one").mkdir(parents=True)
    (box.data / "builds/one/installed-by-connect").write_text(f"99.0.0\n{machine.platform.kind}\n{machine.node}\n")
    (box.data / "current").symlink_to("builds/one")
    assert failure(box).reason == "newer"


def test_failed_download_keeps_the_old_build(box, old_build, monkeypatch):
    def offline(*_, **__):
        raise DownloadError("pip", "no network", "check it")

    monkeypatch.setattr(bundle, "install_wheels", offline)
    assert failure(box).reason == "download"


@pytest.mark.parametrize(
    ("name", "script"),
    [
        ("df", "echo Filesystem 1024-blocks Used Available Capacity; echo map auto_home 9000 8990 10 100% /home"),
        ("tar", "mkdir half; echo 'tar: a: Cannot write: Disk quota exceeded' >&2; exit 2"),
    ],
)
def test_full_disk_keeps_the_old_build(box, old_build, name, script):
    box.program(name, script)
    assert failure(box).reason == "disk-full"


def test_archive_that_is_cut_short_keeps_the_old_build(box, old_build, monkeypatch):
    monkeypatch.setattr(Archive, "chunks", lambda self: [self.file.read_bytes()[: self.size // 2]])
    assert "copying fleettrio" in str(failure(box))
    box.program("tar", "cat > /dev/null")  # one that does not notice
    assert "cut short" in str(failure(box))


def test_build_that_does_not_run_keeps_the_old_build(box, old_build):
    assert "does not run: ModuleNotFoundError" in str(failure(box))


def test_interrupt_names_the_step(box, old_build, monkeypatch):
    def interrupted(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr(install_module, "make_bundle", interrupted)
    with pytest.raises(KeyboardInterrupt):
        run_install(box, notes := [])
    assert "downloading" in notes[-1]


def test_installation_repair_and_removal(box, tmp_path, monkeypatch):
    box.program("old/tmux", "echo tmux 2.6")
    box.profile('PATH="$HOME/old:$PATH"')
    theirs = box.program(".local/bin/fleettrio-bridge", "echo theirs")
    box._sh = str(box.program("sh", 'umask 000; exec /bin/sh "$@"'))

    machine = run_install(box, notes := [])

    current, first = box.data / "current", (box.data / "current").resolve()
    assert (machine.command, machine.is_users_own) == ((f"{current}/bin/fleettrio",), False)
    assert (machine.program, machine.copy_version) == ("~/.local/bin/fleettrio", __version__)
    assert __version__ in box.run("", f"{machine.program} --version")
    assert (box.run("", shlex.quote(str(theirs))), "fleettrio-bridge" in notes[-1]) == ("theirs\n", True)
    assert [path for path in box.data.rglob("*") if not path.is_symlink() and path.stat().st_mode & 0o022] == []
    assert list(current.glob("packages/fleettrio/acp/__pycache__/adapter.*"))
    fits = (bundle._PACKAGE / f"_fast{machine.python.suffix}").exists()
    code = "from fleettrio import _accel; print(_accel.IMPLEMENTATION)"
    assert python_there(box, code) == ["compiled" if fits else "pure"]
    facts = """import os, shutil, sys, fleettrio
from fleettrio._util.build_id import build_id
from fleettrio._util.login_shell import login_environment
from fleettrio.integrations.harnesses.programs import hook_program
print(build_id(), sys.executable, fleettrio.__path__[0], hook_program(), sep="\\n")
print(os.readlink(shutil.which("tmux", path=login_environment(os.environ)["PATH"])))"""
    paths = [f"{current}/{name}" for name in ("bin/python", "packages/fleettrio", "bin/fleettrio-hook")]
    for build in ("current", first):  # macOS starts it by its real path
        assert python_there(box, facts, build) == [build_id(), *paths, f"{box.bin}/tmux"]

    (current / "packages/fleettrio/acp/adapter.py").write_text("")
    assert probe(box).command == ()
    make_runnable(use_small_package(tmp_path, monkeypatch))  # compiling and trying the whole package takes seconds
    for name in ("oldest", "sandboxed"):
        (box.data / "builds" / name).mkdir()
    sandbox = [sys.executable, "-c", "input()", box.data / "builds/sandboxed"]
    with subprocess.Popen(sandbox, stdin=subprocess.PIPE) as process:
        assert run_install(box).command == machine.command
        process.communicate(b"\n")
    assert set(os.listdir(box.data / "builds")) == {current.resolve().name, first.name, "sandboxed"}
    assert ((box.data / "previous").resolve(), current.resolve() != first) == (first, True)

    (box.data / "rabbitmq").mkdir()
    listed = python_there(box, "from fleettrio._util.own_copy import *; print(*removable_paths(), sep='\\n')")
    box.run("", shlex.join(["rm", "-r", *listed]))
    assert (os.listdir(box.data), os.listdir(theirs.parent)) == (["rabbitmq"], [theirs.name])
