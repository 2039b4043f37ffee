"""A test process that is forked must behave like one that is executed."""

import json
import os
import signal
import subprocess
import sys

import psutil
import pytest

from fleettrio.cli.main import COMMANDS
from fleettrio.testing import hosts
from fleettrio.testing.fleet import Fleet
from tests.support import fork_server
from tests.support.plugins import forks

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

load = runpy.run_path(sys.argv[1])["load"]
for owner, names in (
    (type(os.environ), "__getitem__ __iter__"),
    (os, "getcwd getpid getppid getsid isatty urandom"),
    (time, "monotonic monotonic_ns perf_counter time time_ns"),
):
    for name in names.split():
        watch(owner, name)
for command in sys.argv[2:]:
    load(command)
print(json.dumps(calls))
"""


@pytest.fixture(scope="module")
def host():
    with Fleet(None, "alpha") as fleet:
        yield fleet["alpha"]


def test_imports_keep_nothing_that_differs_between_forks():
    commands = [fork_server.DAEMON, *(names[0] for names in COMMANDS.values())]
    output = subprocess.check_output([sys.executable, "-c", WATCH_IMPORTS, fork_server.__file__, *commands])
    calls = json.loads(output)
    variables = {variable for _, _, variable in calls}
    assert "FLEETTRIO_FAILPOINT" in variables
    assert not set(filter(forks.SET_AFTER_FORK.fullmatch, variables))
    others = {(module, name) for module, name, variable in calls if module.startswith("fleettrio") and not variable}
    assert others <= {("fleettrio.daemon.api.hooks.handler", "urandom")}  # the id of a placeholder connection


@pytest.mark.parametrize(
    ("line", "variables", "is_forked"),
    [
        ("up --foreground", {"FLEETTRIO_TIMERS_BEAT_S": "1", "HOME": "/nonexistent"}, True),
        ("up --foreground", {"FLEETTRIO_FAILPOINT": "S2-written"}, False),
        ("up --foreground", {"PYTHONPATH": "/release"}, False),
        ("up --foreground", {"TZ": "UTC"}, False),
        ("inbox", {"FLEETTRIO_TOKEN": "t"}, True),
        ("inbox", {}, False),
        ("inbox", {"FLEETTRIO_TOKEN": "t", "CLAUDECODE": "1"}, False),
        ("send worker hello --after 1h", {"FLEETTRIO_TOKEN": "t"}, True),
        ("send worker hello", {"FLEETTRIO_TOKEN": "t"}, False),
        ("list", {"FLEETTRIO_TOKEN": "t"}, False),
        ("hook", {"FLEETTRIO_TOKEN": "t"}, False),
        ("mcp", {"FLEETTRIO_TOKEN": "t"}, False),
    ],
)
def test_what_is_forked(line, variables, is_forked):
    server = forks.server_for([*hosts.COMMAND, *line.split()], hosts.clean_environment() | variables)
    assert (server is not None) == is_forked


def test_the_hosts_of_a_fleet_have_different_hash_seeds():
    argv = [*hosts.COMMAND, "up", "--foreground"]
    assert len({forks.server_for(argv, hosts.clean_environment()) for _ in range(3)}) == 3


def test_every_exec_rule_names_tests(request):
    assert [prefix for prefix in forks.EXEC_TESTS if not (request.config.rootpath / prefix).exists()] == []


@pytest.mark.parametrize("line", ["config show", "show 00000000", "show --unknown", "host import missing.cbor"])
def test_a_forked_command_has_the_same_result(host, tmp_path, monkeypatch, line):
    forked = host.cli(*line.split(), cwd=tmp_path)
    monkeypatch.setattr(hosts, "POPEN", subprocess.Popen)
    executed = host.cli(*line.split(), cwd=tmp_path)
    assert (forked.code, forked.out, forked.err) == (executed.code, executed.out, executed.err)


def test_a_forked_daemon_is_the_same_kind_of_process(host, monkeypatch):
    def describe():
        daemon = psutil.Process(host.pid)
        return daemon.cwd(), os.getsid(daemon.pid) == daemon.pid, sorted(file.path for file in daemon.open_files())

    assert (psutil.Process(host.pid).ppid() != os.getpid()) == forks.IS_ENABLED
    forked = describe()
    os.kill(host.pid, signal.SIGKILL)
    assert host.wait_end() == -signal.SIGKILL
    monkeypatch.setattr(hosts, "POPEN", subprocess.Popen)
    host.up()
    assert describe() == forked
