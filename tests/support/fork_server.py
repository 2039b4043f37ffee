"""A program that imports fleettrio once and forks a process for each command, and the `Popen` that uses it.

Its argument is the descriptor of a socket. It may run a release, so it does not import the package `tests`.
`tests.support.plugins.forks` starts it.
"""

import atexit
import contextlib
import functools
import gc
import importlib.metadata
import importlib.util
import inspect
import io
import marshal
import os
import pkgutil
import re
import runpy
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

RUNNER = "fleettrio.runs"
PROGRAMS = ("fleettrio", "fleettrio.bridge", RUNNER)
EXEC_COMMANDS = ("mcp", "hook", "remote", "peek", "approve", "deny")
"""The commands whose parent matters to the daemon."""
DAEMON = ["fleettrio", "up", "--foreground"]
FIXED_AT_START = re.compile(
    r"_?PYTHON.*|LANG.*|LC_.*|LD_.*|TZ|(OTEL|PROMETHEUS|prometheus|PSUTIL|PYDANTIC)_.*"
    r"|.*_(NO_EXTENSIONS|COLOR)|FLEETTRIO_(MSG_ID|NAME)"
)
"""The variables that a fork cannot change, because an import reads them, or another process does through /proc."""
MAX_REQUEST = 1 << 17
WORKING_TREE = Path(__file__).resolve().parents[2] / "src"


def start_state(env):
    """Return what a child of this thread with the environment `env` has, and a fork cannot be given."""
    own = Path("/proc/thread-self")
    status = re.findall(r"^(?:Umask|Uid|Gid|SigBlk|SigIgn|Cpus_allowed):.*", (own / "status").read_text(), re.MULTILINE)
    return *status, (own / "limits").read_text(), (own / "cgroup").read_text(), *sorted(fixed_variables(env).items())


def fixed_variables(env):
    return {name: value for name, value in env.items() if FIXED_AT_START.fullmatch(name)}


def forkable_words(argv):
    """Return the module that `argv` runs and its arguments, or None if it needs an `exec`."""
    match argv:
        case [sys.executable, "-P", "-m", module, *rest] | [sys.executable, "-m", module, *rest] if module in PROGRAMS:
            return None if rest and rest[0] in EXEC_COMMANDS else [module, *map(os.fsdecode, rest)]
    return None


class ForkingPopen(subprocess.Popen):
    """A `Popen` that asks a server for the process, if `channel_for` returns a server's socket."""

    channel_for = staticmethod(lambda _words, _env: None)
    _reports = None
    """The pipe to which the server writes the pid, and later the exit code."""

    def _execute_child(self, *arguments):
        words = forkable_words(arguments[0])
        if not words or not self._fork(words, inspect.signature(super()._execute_child).bind(*arguments).arguments):
            super()._execute_child(*arguments)

    def _fork(self, words, given):
        if any(given[name] for name in ("executable", "preexec_fn", "pass_fds", "uid", "gid")) or given["umask"] >= 0:
            return False
        variables = os.environ if given["env"] is None else given["env"]
        env = {os.fsdecode(name): os.fsdecode(value) for name, value in variables.items()}
        request = marshal.dumps((words, env))
        channel = len(request) <= MAX_REQUEST and self.channel_for(words, env)
        if not channel:
            return False
        streams = [given[name] for name in ("p2cread", "c2pwrite", "errwrite")]
        streams = [own if stream < 0 else stream for own, stream in enumerate(streams)]
        cwd = os.open(given["cwd"] or ".", os.O_PATH | os.O_DIRECTORY)
        self._reports, theirs = os.pipe()
        socket.send_fds(channel, [request], [theirs, channel.fileno(), cwd, *streams])
        os.close(theirs)
        os.close(cwd)
        self.pid = self._read_report()
        self._close_pipe_fds(*(given[pipe + end] for pipe in ("p2c", "c2p", "err") for end in ("read", "write")))
        return True

    def _read_report(self):
        report = os.read(self._reports, 4)
        assert report, "the fork server exited; its error is in the captured output"
        return int.from_bytes(report, signed=True)

    def _has_report(self, timeout):
        reports = select.poll()
        reports.register(self._reports)
        return reports.poll(None if timeout is None else max(timeout, 0) * 1000)

    def poll(self):
        if self._reports is None:
            return super().poll()
        with self._waitpid_lock:
            if self.returncode is None and self._has_report(0):
                self.returncode = self._read_report()
        return self.returncode

    def wait(self, timeout=None):
        if self._reports is None:
            return super().wait(timeout)
        if not self._has_report(timeout):
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.poll()

    def __del__(self, close=os.close):
        if self._reports is not None:
            close(self._reports)
        super().__del__()


def load():
    """Import the commands and the daemon."""
    has_cli = importlib.util.find_spec("fleettrio.cli")  # releases differ in their layout
    packages = ["fleettrio.cli" if has_cli else "fleettrio.clients.cli", "fleettrio.daemon"]
    for package in packages:
        folders = getattr(importlib.import_module(package), "__path__", [])
        for found in pkgutil.iter_modules(folders, f"{package}."):
            if not found.name.endswith("__main__") and "mcp" not in found.name:
                importlib.import_module(found.name)
                packages += [found.name] * found.ispkg
    for library in ("aio_pika", "psutil"):
        importlib.import_module(library)


def load_for_daemons():
    """Import the runner. For the working tree, also do the slow work that each daemon would repeat."""
    package = Path(sys.modules["fleettrio"].__file__).resolve().parent
    if (package / "runs/__main__.py").exists():
        runpy.run_module(RUNNER, run_name="imports_only")
    if not package.is_relative_to(WORKING_TREE):  # tests may change other code while its server runs
        return
    importlib.import_module("fleettrio.daemon.mcp.server")

    from fleettrio._util.build_id import build_id
    from fleettrio.daemon.broker.library_compat import check_versions
    from fleettrio.transports.harness import _load_shipped

    build_id()
    importlib.metadata.version = functools.cache(importlib.metadata.version)
    check_versions()
    for name in ("claude", "codex"):
        _load_shipped(name)
    runpy.run_path(str(Path(__file__).with_name("store_template.py")))["copy_stores_from_now_on"]()


def preload(loader):
    """Call a function that imports modules, and return the random generators that it creates."""
    descriptors = os.listdir("/proc/self/fd")
    gc.disable()
    loader()
    assert os.listdir("/proc/self/fd") == descriptors, "an import opened a file, which all forks would share"
    assert len(os.listdir("/proc/self/task")) == 1, "an import started a thread, which a fork would lack"
    kind = sys.modules["random"].Random
    generators = [found for found in gc.get_objects() if issubclass(type(found), kind)]  # such as Trio's scheduler's
    gc.freeze()  # a collection would copy every page
    gc.enable()
    return generators


def serve(channel):
    """Answer requests until the clients close the socket. Return only in a new process, with its request."""
    generators = preload(load)
    has_served_daemon = False
    pipes = {}

    def report(pid, number):
        with contextlib.suppress(BrokenPipeError):
            os.write(pipes[pid], number.to_bytes(4, signed=True))

    signals, wakeup = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(wakeup)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    while True:
        if signals in select.select([channel, signals], [], [])[0]:
            os.read(signals, 4096)
            while pipes and (ended := os.waitpid(-1, os.WNOHANG))[0]:
                report(ended[0], os.waitstatus_to_exitcode(ended[1]))
                os.close(pipes.pop(ended[0]))
            continue
        data, descriptors, _, _ = socket.recv_fds(channel, MAX_REQUEST, 6)
        if not data:
            os._exit(0)
        words, env = marshal.loads(data)  # noqa: S302  from a test
        if words[:3] == DAEMON and not has_served_daemon:
            generators += preload(load_for_daemons)
            has_served_daemon = True
        pid = os.fork()
        pipes[pid] = descriptors.pop(0)
        if not pid:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.setsid()
            report(0, os.getpid())  # only now may the client signal its process group
            for descriptor in (signals, wakeup, *pipes.values()):
                os.close(descriptor)
            for generator in generators:
                generator.seed()
            return descriptors, words, env
        for descriptor in descriptors:
            os.close(descriptor)


def adopt_streams(descriptors):
    """Make these the standard streams, buffered as Python does at start-up."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        old = getattr(sys, name)
        is_unbuffered = old.write_through and number > 0
        file = open(number, f"{old.mode}b", buffering=0 if is_unbuffered else -1, closefd=False)  # noqa: SIM115
        getattr(file, "raw", file).name = old.name
        by_line = not old.write_through and (number == 2 or file.isatty())
        stream = io.TextIOWrapper(file, old.encoding, old.errors, "\n", by_line, old.write_through)
        stream.mode = old.mode
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def arm_fail_point():
    for name, module in sys.modules.items():
        names = vars(module) if name.startswith("fleettrio.") else {}
        if "_FAILPOINT" in names:
            names["_FAILPOINT"].__init__(os.environ)
        if "FAILPOINT_ARMED" in names:
            names["FAILPOINT_ARMED"] = True


def exit_early(codes):
    """Skip the teardown of modules, which copies every page. Leave it to Python to report a failure."""
    with contextlib.suppress(OSError, ValueError, TypeError, IndexError):
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(codes[0] or 0)


def fork_children(channel, own_env, *, is_daemon):
    """Have the server also fork what this process starts."""
    channel.set_inheritable(False)
    # A login shell's environment, which `up` gives to the daemon, lacks Python's settings.
    lost = {name: value for name, value in own_env.items() if name.startswith("PYTHON") and name != "PYTHONPATH"}
    own_state = start_state(own_env)

    def channel_for(words, env):
        if is_daemon and words[0] != RUNNER:  # a daemon identifies its other children by their parent
            return None
        if start_state(lost | env) != own_state:
            return None
        return channel

    ForkingPopen.channel_for = staticmethod(channel_for)
    subprocess.Popen = ForkingPopen


def main():
    codes = []
    atexit.register(exit_early, codes)  # the first to register runs last
    with socket.socket(fileno=int(sys.argv[1])) as channel:
        (clients_end, cwd, *streams), words, env = serve(channel)
    adopt_streams(streams)
    os.fchdir(cwd)
    os.close(cwd)
    os.environ.clear()
    os.environ.update(env)
    if env.get("FLEETTRIO_FAILPOINT"):
        arm_fail_point()
    fork_children(socket.socket(fileno=clients_end), env, is_daemon=words[:3] == DAEMON)
    sys.argv[:] = words
    sys.orig_argv = [sys.executable, "-m", *words]
    if "sitecustomize" in sys.modules:  # it may look at the command line
        importlib.reload(sys.modules["sitecustomize"])
    try:
        runpy.run_module(words[0], run_name="__main__", alter_sys=True)
    except SystemExit as stop:
        codes.append(stop.code)
        raise


if __name__ == "__main__":
    main()
