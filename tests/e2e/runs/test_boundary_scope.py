"""What a check can do to the user's processes, servers and permissions, and what it finds in `/tmp`."""

import contextlib
import os
import socket
import stat
import subprocess
import sys
import tempfile
import uuid

import pytest

from fleettrio.boundary import own_tmp
from fleettrio.boundary.kernel import ABI_VARIABLE, host_abi
from fleettrio.boundary.scratch import scratch_of
from fleettrio.runs.runner.kept_modes import keeping_modes
from fleettrio.testing.waiting import wait_until
from tests.support.boundary import succeeds
from tests.support.nights import DONE, Night
from tests.support.runs import QUIET_PROFILE
from tests.support.ssh.network import add_machine, network

CONNECT = f'{sys.executable} -ISc "import socket; socket.socket(1).connect(b\\"{{}}\\")"'
outside_tmp = pytest.mark.skipif(
    any(path.startswith("/tmp/") for path in (own_tmp.__file__, sys.prefix)), reason="this copy needs the shared /tmp"
)


@contextlib.contextmanager
def started(*argv):
    with subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def sockets(monkeypatch):
    """Return a folder in `/tmp` with the user's tmux server and ssh-agent."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        monkeypatch.setenv("TMUX_TMPDIR", folder)
        monkeypatch.setenv("SSH_AUTH_SOCK", f"{folder}/agent")
        monkeypatch.delenv("TMUX", raising=False)
        with started("tmux", "-D", "-f", os.devnull), started("ssh-agent", "-D", "-a", f"{folder}/agent"):
            paths = (f"{folder}/agent", f"{folder}/tmux-{os.getuid()}/default")
            wait_until("both listen", lambda: all(map(os.path.exists, paths)))
            yield folder


@pytest.mark.parametrize("abi", [2, 6, 9])
def test_a_check_reaches_the_users_processes_and_servers_only_on_an_older_kernel(home, sockets, monkeypatch, abi):
    if host_abi() < abi:
        pytest.skip(f"the kernel lacks Landlock ABI {abi}")
    monkeypatch.setenv(ABI_VARIABLE, str(abi))
    monkeypatch.setenv("PGHOST", sockets)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{sockets}/engine")
    abstract = uuid.uuid4().hex
    with contextlib.ExitStack() as stack:
        for address in (f"\0{abstract}", *(f"{sockets}/{name}" for name in (".s.PGSQL.5432", "engine", "given"))):
            stack.enter_context(socket.create_server(address, family=socket.AF_UNIX))
        other = stack.enter_context(started("sleep", "600"))
        always = [
            "test -e has-agent",
            "tmux new-session -d -s inside && tmux kill-server",
            "tmux -S setup.sock kill-server",
            "kill $(cat pid)",
            *(CONNECT.format(f"{sockets}/{name}") for name in (".s.PGSQL.5432", "engine", "given")),
            "ln $(mktemp -p ~/.cache) linked && mkdir a && ln linked a/linked",
        ]
        before_6 = [f"kill -0 {other.pid}", CONNECT.format(f"\\x00{abstract}")]
        before_9 = [CONNECT.format(f"{sockets}/agent"), f"tmux -S {sockets}/tmux-{os.getuid()}/default show -g"]
        never = ["printenv SSH_AUTH_SOCK", CONNECT.format("$TMUX_TMPDIR/ssh-agent")]
        script = succeeds(*always, *before_6, *before_9, *never)
        setup = "tmux -S setup.sock new-session -d; sleep 600 & echo $! > pid; ssh-add -l || test $? = 2 || > has-agent"
        night = Night(
            home,
            monkeypatch,
            [("touch b", DONE)],
            setup=setup,
            check=script,
            base_check=False,
            write=[f"{sockets}/given"],
        )
        night.work()

    reached = [*always, *(before_6 if abi < 6 else ()), *(before_9 if abi < 9 else ())]
    assert night.store.task(1).output.splitlines() == reached
    listed = subprocess.run(["tmux", "list-sessions"], capture_output=True, text=True)
    assert (listed.returncode, listed.stdout) == (0, "")


def modes(home):
    return [stat.S_IMODE(os.stat(home / name).st_mode) for name in (".", ".ssh", ".ssh/id_ed25519", ".ssh/known_hosts")]


@pytest.mark.parametrize("culprit", ["agent", "check"])
def test_permissions_are_restored_but_never_widened(home, monkeypatch, culprit):
    for name, mode in {".ssh": 0o700, ".ssh/id_ed25519": 0o600, ".ssh/known_hosts": 0o644}.items():
        (home / name).chmod(mode)
    chmod = "chmod -R 777 ~/.ssh; chmod 755 ~; chmod 400 ~/.ssh/known_hosts"
    line, check = (chmod, "true") if culprit == "agent" else ("true", chmod)
    night = Night(home, monkeypatch, [(f"touch a; {line}", DONE)], check=check, base_check=False)
    night.work()
    assert modes(home) == [0o700, 0o700, 0o600, 0o600]
    [warning] = night.store.run().warnings
    assert "permissions, which were restored" in warning

    home.chmod(0o750)  # the user, between two steps
    with keeping_modes(night.store):
        pass
    assert modes(home)[0] == 0o750


def test_the_next_runner_restores_the_permissions_that_a_killed_one_has_recorded(home, monkeypatch):
    store = Night(home, monkeypatch, []).store
    before = modes(home)
    with keeping_modes(store):
        record = (store.folder / "modes").read_bytes()
    (store.folder / "modes").write_bytes(record)  # as a kill leaves it
    (home / ".ssh/id_ed25519").chmod(0o777)
    with keeping_modes(store):
        pass
    assert modes(home) == before


def forbid_namespaces(monkeypatch):
    def refuse(_folder):
        raise PermissionError

    monkeypatch.setattr(own_tmp, "_mount", refuse)


@outside_tmp
@pytest.mark.parametrize("case", ["uncommitted", "own files", "needed by the base", "forbidden"])
def test_the_combined_work_is_checked_without_the_files_that_an_agent_left_in_tmp(home, monkeypatch, case):
    if case == "forbidden":
        forbid_namespaces(monkeypatch)
    with tempfile.NamedTemporaryFile(dir="/tmp") as data:
        test = "echo x > /tmp/own-$$ && rm /tmp/own-$$ $(mktemp)" if case == "own files" else f"cat {data.name}"
        base = f"echo '{test}'" if case == "needed by the base" else "echo true"
        work = [(f"echo '{test}' >> run.sh", DONE)]
        night = Night(home, monkeypatch, work, base=f"{base} > run.sh", check="sh -e run.sh", base_check=False)
        view = night.finish()

    if case == "uncommitted":
        assert (view.summary.exit_code, view.tasks[0].combined) == (3, "breaks-check")
        assert "an empty /tmp of their own" in night.store.task(1).output
    else:
        assert (view.summary.exit_code, view.tasks[0].combined) == (0, "yes")
    assert not os.path.exists(scratch_of(night.store.folder / "checkouts/all"))


NO_NAMESPACES = """unshare --map-current-user --keep-caps sh -c 'echo 0 > /proc/sys/user/max_user_namespaces
exec setpriv --bounding-set=-all --inh-caps=-all --ambient-caps=-all "$@"' -"""


@outside_tmp
@pytest.mark.parametrize("has_namespaces", [True, False])
def test_an_ordinary_user_has_a_closed_home_and_if_possible_an_own_tmp(has_namespaces):
    with network("desk") as net:
        desk = add_machine(net, "desk")
        desk.write(".config/fleettrio/fleettrio.toml", QUIET_PROFILE)
        desk.write("other/.env", "STRIPE_KEY=made-up")
        desk.write("shop/run.sh", "! cat ~/other/.env || exit\n")
        desk.write("tasks.md", "- DO: touch a\n- DO: touch /tmp/data-$$; echo cat /tmp/data-$$ >> run.sh\n")
        desk.sh("cd shop; git init -qb main; git add .; git -c user.name=A -c user.email=a@b.test commit -qm first")
        options = ("--with", "scripted", "--check", "sh run.sh", "--no-base-check", "--no-settle", "--wait")
        desk.sh(f"{'' if has_namespaces else NO_NAMESPACES} env {desk.command('up')}")
        done = desk.sh(f"cd shop; {desk.command('run', '../tasks.md', *options)}", check=False)

    assert "your home folder is closed, except for toolchains" in " ".join(done.text.split()), done.err
    assert (done.code, "has 1 of 2 tasks" in done.text) == ((3, True) if has_namespaces else (0, False)), done.text
