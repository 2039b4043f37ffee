"""The runner's process, which the daemon starts with the run's folder as its argument.

Its token is the first line of its input. It exits when that input closes, so it never outlives its daemon.
"""

import functools
import os
import sys
import threading
import traceback
from pathlib import Path

from fleettrio._util.locks import take_lock
from fleettrio.client.connection import CallFailed, Client
from fleettrio.client.outdated import check_daemon
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.runner.main import Runner


def main() -> None:
    folder = Path(sys.argv[1])
    token = sys.stdin.readline().strip()
    paths = resolve_paths(os.environ)
    _require_current_daemon(paths, token)
    with take_lock(folder / "runner", wait_s=30):
        runner = Runner(paths, token, RunStore(folder))
        threading.excepthook = functools.partial(_crash, runner)
        threading.Thread(target=_work, args=(runner,), daemon=True).start()
        sys.stdin.read()
        runner.halt(0)


def _require_current_daemon(paths: Paths, token: str) -> None:
    """Exit before the first write, since a daemon that predates an upgrade would misread the run."""
    with Client.connect(paths.socket, token) as client:
        try:
            check_daemon(client.welcome.version, "run.start")
        except CallFailed as error:
            sys.exit(f"{error}; {error.hint} on {client.welcome.host}")


def _work(runner: Runner) -> None:
    runner.run()
    runner.halt(0)


def _crash(runner: Runner, failure: threading.ExceptHookArgs) -> None:
    try:
        traceback.print_exception(failure.exc_value)
    finally:
        runner.halt(1)


if __name__ == "__main__":
    main()
