"""A test process that is forked must behave like one that is executed."""

import json
import os
import signal
import subprocess
import sys

import psutil
import pytest

from fleettrio._util.locks import lock_holder
from fleettrio._util.observe import FAILPOINT_EXIT
from fleettrio.testing import hosts
from fleettrio.testing.fleet import Fleet
from tests.support import fork_server
from tests.support.e2e.teams import new_project
from tests.support.plugins import forks
from tests.support.runs import CHECK, PROFILE, run

WATCH_IMPORTS = """
import json, os, runpy, sys, time

calls = []

def watch(owner, name):
    original = getattr(owner, name)

    def watched(*arguments):
        frame = sys._getframe(1)
        while frame.f_code.co_name != "<module>":
            frame = frame.f_back
        calls.append((frame.f_globals["__name__"], name, arguments[1] if name == "__getitem__" else ""))
        return original(*arguments)

    setattr(owner, name, watched)

server = runpy.run_path(sys.argv[1])
for owner, names in (
    (type(os.environ), "__getitem__ __iter__"),
    (os, "getcwd getpid getppid getsid isatty urandom"),
    (time, "monotonic monotonic_ns perf_counter time time_ns"),
):
    for name in names.split():
        watch(owner, name)
server["load"]()
server["load_for_daemons"]()
print(json.dumps(calls))
"""


@pytest.fixture(scope="module")
def host():
    with Fleet(None, "alpha") as fleet:
        yield fleet["alpha"]


def test_imports_keep_nothing_that_differs_between_forks():
    output = subprocess.check_output([sys.executable, "-c", WATCH_IMPORTS, fork_server.__file__])
    calls = json.loads(output)
    unused = ("sysconfig", "zoneinfo._tzpath", "wsgiref.handlers")  # for the user's site folder, and for CGI
    variables = {variable for module, _, variable in calls if module not in unused}
    unfixed = {name for name in variables if name and not fork_server.FIXED_AT_START.fullmatch(name)}
    assert unfixed == {"FLEETTRIO_FAILPOINT"}  # which a fork reads again
    others = {(module, name) for module, name, variable in calls if module.startswith("fleettrio") and not variable}
    assert others <= {("fleettrio.daemon.hooks.calls", "urandom")}  # the id of a placeholder connection


@pytest.mark.parametrize(
    ("line", "variables", "is_forked"),
    [
        ("up --foreground", {"FLEETTRIO_TIMERS_BEAT_S": "1", "HOME": "/nonexistent"}, True),
        ("up --foreground", {"FLEETTRIO_FAILPOINT": "S2-written"}, True),
        ("up --foreground", {"PYTHONPATH": "/release"}, True),
        ("up --foreground", {"TZ": "UTC"}, False),
        ("inbox", {}, True),
        ("inbox", {"LC_ALL": "POSIX"}, False),
        ("inbox", {"FLEETTRIO_TOKEN": "t", "CLAUDECODE": "1"}, False),
        ("hook", {"FLEETTRIO_TOKEN": "t"}, False),
        ("mcp", {"FLEETTRIO_TOKEN": "t"}, False),
    ],
)
def test_what_is_forked(line, variables, is_forked):
    words = fork_server.forkable_words([*hosts.COMMAND, *line.split()])
    server = words and forks.server_for(words, hosts.clean_environment() | variables)
    assert (server is not None) == is_forked


def test_the_hosts_of_a_fleet_have_different_hash_seeds():
    assert len({forks.server_for(fork_server.DAEMON, hosts.clean_environment()) for _ in range(3)}) == 3


@pytest.mark.parametrize("line", ["config show", "show 00000000", "show --unknown", "host import missing.cbor"])
def test_a_forked_command_has_the_same_result(host, tmp_path, line):
    forked = host.cli(*line.split(), cwd=tmp_path)
    forks.set_forking(False)
    executed = host.cli(*line.split(), cwd=tmp_path)
    assert (forked.code, forked.out, forked.err) == (executed.code, executed.out, executed.err)


def test_a_forked_daemon_is_the_same_kind_of_process(host):
    def describe():
        daemon = psutil.Process(host.pid)
        return daemon.cwd(), os.getsid(daemon.pid) == daemon.pid, sorted(file.path for file in daemon.open_files())

    assert (psutil.Process(host.pid).ppid() != os.getpid()) == forks.IS_ENABLED
    forked = describe()
    os.kill(host.pid, signal.SIGKILL)
    assert host.wait_end() == -signal.SIGKILL
    forks.set_forking(False)
    host.up()
    assert describe() == forked


def test_a_forked_daemon_stops_at_its_fail_point(host):
    host.stop()
    host.up({"FLEETTRIO_FAILPOINT": "R6-written"})
    host.ok("attach", "--name", "worker", "--command", "cat")
    host.cli("send", "worker", "hello")
    assert host.wait_end() == FAILPOINT_EXIT
    host.up()


def test_a_daemon_forks_its_runner(tmp_path):
    repo = new_project(tmp_path)
    with Fleet(None, "alpha", more=PROFILE) as fleet:
        check = f"cat /proc/$PPID/cmdline > {tmp_path}/runner; {CHECK}"
        done = run(fleet["alpha"], repo, ["DO: touch a"], "--check", check, "--wait")
    assert done.code == 0, done
    assert (fork_server.__file__ in (tmp_path / "runner").read_text()) == forks.IS_ENABLED


def test_a_daemon_outlives_the_forked_command_that_started_it(host):
    host.stop()
    host.ok("up")
    try:
        assert (fork_server.__file__ in psutil.Process(lock_holder(host.paths.store)).cmdline()) == forks.IS_ENABLED
    finally:
        host.ok("down")
    host.up()
