"""`connect` installs, upgrades and repairs fleettrio on machines that have no internet access.

The laptop's own fleettrio is installed from a clone with the README's commands for uv and pipx.
"""

import glob
import os
import shlex
import sys
from pathlib import Path

import pytest

from fleettrio.testing.waiting import wait_until
from tests.compat.releases import OUTDATED, installed
from tests.e2e.network import IS_ROOT, UID, USER
from tests.support.mirror import mirror_variables
from tests.support.processes import signal_each
from tests.support.ssh.agents import answer, attach_worker, daemon_pid, sees
from tests.support.ssh.network import COMPILER, STATE, add_clone, add_machine, allow_login, network

ROOT = Path(__file__).parents[4]
DATA = ".local/share/fleettrio"
PYTHONS = sorted(
    {os.path.realpath(path) for each in ("/usr", "/usr/local") for path in glob.glob(f"{each}/bin/python3*")}
)
PROFILE = """[[profile]]
name = "pane"
cwd = "~"
ready = "quiet"
command = ["sh", "-c", "echo $$ > pane.pid; fleettrio --version; tmux -V; echo started; exec cat"]
"""
OWN_PYTHON = b"""
from pathlib import Path
from fleettrio.deploy.downloads import child, conda
from fleettrio.ssh.platforms import PYTHON
folder, specs = Path.home() / "python", [f"python {PYTHON}.*"]
conda.install_packages(folder, specs, conda.local_target(), what="Python", reporter=child.Reporter())
"""
SCRIPT = b"import fleettrio; print(fleettrio.connect.__name__, fleettrio.__file__)"


@pytest.fixture(scope="module")
def net():
    with network("laptop", "box", "jump", "third", "ancient", "dated") as found:
        yield found


@pytest.fixture(scope="module")
def laptop(net):
    variables = mirror_variables() | {
        "FLEETTRIO_EXTENSIONS": "no",
        "PIP_COMPILE": "0",
        "UV_PYTHON": sys._base_executable,
    }
    machine = add_machine(net, "laptop", installed=False, env=variables)
    machine.env["PATH"] = f"{machine.home}/tools/bin:{machine.env['PATH']}"
    machine.sh(f"{sys.executable} -m pip -q install --target tools uv pipx")
    add_clone(machine)
    machine.sh("cd clone; uv tool install .")
    return machine


@pytest.fixture(scope="module")
def box(net, laptop):
    """A machine with Python and tmux, and two agents. Its installation resumes after a full disk."""
    machine = add_machine(net, "box", installed=False, hide=COMPILER)
    machine.write(".config/fleettrio/fleettrio.toml", PROFILE)
    allow_login(laptop, machine)
    fail_on_a_full_disk(laptop, machine)
    laptop.ok("connect", "box")
    attach_worker(machine)
    laptop.ok("spawn", "pane@box", "--name", "resident")
    return machine


def fail_on_a_full_disk(laptop, box):
    """Check that the failure leaves nothing behind, and then make room."""
    box.sh(f"mkdir -p {DATA}")
    folder = box.home / DATA
    # `df` reports enough space, and tar runs out of inodes.
    box.as_root(f"mount -t tmpfs -o size=400m,nr_inodes=200,mode=755,uid={UID if IS_ROOT else 0} none {folder}")

    refused = laptop.cli("connect", "box", "--json")

    assert (refused.code, refused.json()["reason"]) == (3, "disk-full")
    assert box.sh(f"ls {DATA}; ls .local").text.split() == ["builds.lock", "share"]
    assert laptop.json("connect")["links"] == []
    box.as_root(f"cp -a {folder}/builds.lock {box.home}; umount {folder}; mv {box.home}/builds.lock {folder}")


def build(machine):
    return machine.json("status")["build"]


def shows(viewer, address, text):
    wait_until(f"{address} shows {text}", lambda: text in viewer.cli("peek", address).text)


def as_operator(machine, program, *words):
    token = f"FLEETTRIO_TOKEN=$(cat ~/{STATE}/keys/operator.token)"
    return machine.sh(f"{token} {program} {shlex.join(words)}", check=False)


def test_installation_by_uv_gives_the_other_machine_its_build(laptop, box):
    before = os.readlink(box.home / DATA / "current"), daemon_pid(box)

    laptop.ok("connect", "box")

    assert (os.readlink(box.home / DATA / "current"), daemon_pid(box), build(box)) == (*before, build(laptop))
    assert not (box.home / DATA / "runtime").exists()
    here, there = laptop.home / ".local/share/uv/tools/fleettrio/lib", box.home / DATA / "current/packages"
    assert {path.name for path in there.glob("*.dist-info")} == {path.name for path in here.glob("*/*/*.dist-info")}
    assert [check for check in box.cli("doctor", "--json").json()["checks"] if not check["ok"]] == []
    assert "/uv/tools/" in laptop.sh('"$(uv tool dir)/fleettrio/bin/python" -', SCRIPT).text


def test_machine_behind_a_jump_host_gets_python_and_tmux(net, laptop, box):
    jump = add_machine(net, "jump", installed=False)
    settings = f"DisableForwarding yes\nAllowUsers {USER}@{jump.address}"
    hidden = (*PYTHONS, "/usr/bin/tmux")
    third = add_machine(net, "third", installed=False, hide=hidden, shell="/bin/tcsh", sshd=settings)  # noqa: S604
    third.install("tmux", "echo tmux 2.6")
    third.install("python3", "echo Python 2.7; exit 2")
    third.write(".tcshrc", 'echo "Welcome!"; echo -n "quota: 1%" > /dev/stderr\nsetenv PATH ~/bin:/usr/bin:/bin\n')
    third.write(".config/fleettrio/fleettrio.toml", PROFILE)
    allow_login(laptop, jump)
    allow_login(laptop, third, "ProxyJump jump")

    laptop.ok("connect", "third")

    # With a list of authorities of its own, the copied Python would ignore the machine's.
    script = "import os, ssl; print(os.path.exists(ssl.get_default_verify_paths().openssl_cafile))"
    [python] = third.home.glob(f"{DATA}/runtime/*/bin/python3")
    assert third.sh(f"{python} -", script.encode()).text.strip() == "False"
    attach_worker(third)
    assert (answer(third, "worker@box"), answer(box, "worker@third")) == ("task-1 on box", "task-1 on third")
    laptop.ok("spawn", "pane@third", "--name", "coder")
    shows(laptop, "coder@third", "started")
    screen = laptop.ok("peek", "coder@third").text
    assert "tmux 3." in screen
    assert third.ok("--version").text.strip() in screen
    sees(third, "resident@box")
    assert third.cli("peek", "resident@box").code == 3
    assert [check for check in third.cli("doctor", "--json").json()["checks"] if not check["ok"]] == []
    laptop.ok("disconnect", "third")


def test_upgrade_keeps_the_agents_and_an_older_release_does_not_undo_it(laptop, box):
    first, pane = (box.home / DATA / "current").resolve(), (box.home / "pane.pid").read_text()
    laptop.sh("""cd clone; sed -i 's/^__version__ = .*/__version__ = "99.0.0"/' src/fleettrio/__init__.py""")
    laptop.sh("cd clone; uv tool install --reinstall .")
    laptop.ok("restart")
    laptop.wait_ping("box")
    assert (answer(laptop, "worker@box"), build(box) != build(laptop)) == ("task-1 on box", True)

    laptop.ok("connect", "box")

    assert (build(box), (box.home / DATA / "previous").resolve()) == (build(laptop), first)
    assert answer(laptop, "worker@box") == "task-1 on box"
    laptop.ok("send", "resident@box", "still there")
    shows(laptop, "resident@box", "still there")
    box.sh(f"kill -0 {pane}")

    upgraded = build(box), daemon_pid(box)
    assert as_operator(laptop, f"{sys.executable} -P -m fleettrio", "connect", "box").code == 0
    assert (build(box), daemon_pid(box)) == upgraded
    laptop.ok("connect", "box")


def test_installation_by_pipx_repairs_a_member_whose_copy_was_deleted(laptop, box):
    laptop.sh(f"{sys.executable} - && chmod -R g-w python", OWN_PYTHON)  # pipx refuses a group-writable interpreter
    pipx = "PYTHONPATH=~/tools PIPX_BIN_DIR=~/pipx-bin PIPX_DEFAULT_BACKEND=pip ~/python/bin/python3 -m pipx"
    laptop.sh(f"cd clone; {pipx} install .")
    laptop.sh(f"cd clone; {pipx} install --force .")  # the upgrade
    key = (box.home / STATE / "keys/host.json").read_text()
    box.sh(f"rm -r {DATA}")
    signal_each(box.processes("remote tunnel"))
    laptop.wait_link("box", "broken")

    assert as_operator(laptop, "pipx-bin/fleettrio", "connect", "box").code == 0

    assert (answer(laptop, "worker@box"), (box.home / STATE / "keys/host.json").read_text()) == ("task-1 on box", key)
    assert box.ok("remote", "describe").json()["build"] == build(box) == build(laptop)
    python = f'"$({pipx} environment --value PIPX_LOCAL_VENVS)/fleettrio/bin/python"'
    assert "/pipx/venvs/" in laptop.sh(f"{python} -", SCRIPT).text


@pytest.mark.parametrize(("name", "release"), [("ancient", "0.3"), ("dated", OUTDATED)])
def test_users_own_installation_that_is_too_old_is_left_as_it_is(net, laptop, name, release):
    dated = add_machine(net, name, installed=False, shell="/bin/bash")  # noqa: S604
    dated.install("fleettrio", f'PYTHONPATH={installed(release)} exec {sys.executable} -BP -m fleettrio "$@"')
    dated.write(".bash_profile", "PATH=~/bin:$PATH\n")
    allow_login(laptop, dated)
    before = sorted(dated.home.rglob("*"))

    refused = laptop.cli("connect", name, "--json")

    assert (refused.code, refused.json()["reason"], sorted(dated.home.rglob("*"))) == (3, "too-old", before)
