"""State shared by the benchmarks of one run: round count, progress output, scratch folder and broker."""

import contextlib
import os
import pathlib
import shutil
import sys
import tempfile
import time
from types import TracebackType
from typing import Self

from fleettrio.bench.hop_result import cpu_s
from fleettrio.bench.user_broker import UserBroker
from fleettrio.cli.common.downloads import reporting
from fleettrio.config.broker import BrokerSettings
from fleettrio.deploy.broker.download import ensure_rabbitmq
from fleettrio.testing.broker_node import BrokerNode

ROUNDS = 7


class Progress:
    """Reports the current step on standard error, rewriting one line on a terminal and appending lines otherwise."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._is_tty = sys.stderr.isatty()
        self._name = ""

    def begin(self, name: str) -> None:
        """Prefix subsequent steps with the benchmark `name`."""
        self._name = name

    def step(self, label: str, done: int = 0, total: int = 0) -> None:
        counter = f" {done}/{total}" if total else ""
        text = f"[{time.monotonic() - self._began:4.0f} s] {self._name}: {label}{counter}"
        print(f"\r\x1b[2K{text[:79]}" if self._is_tty else text, end="" if self._is_tty else "\n", file=sys.stderr)
        sys.stderr.flush()

    def end(self) -> None:
        if self._is_tty:
            print("\r\x1b[2K", end="", file=sys.stderr, flush=True)


class Context:
    """Resources for one run. Leaving the context manager stops the broker and deletes the scratch folder."""

    def __init__(self, *, rounds: int = ROUNDS, profile: pathlib.Path | None = None) -> None:
        """Create the scratch folder. If `profile` is set, `hop` writes flame graphs there instead of measuring."""
        self.rounds = rounds
        self.profile = profile
        self.progress = Progress()
        # Keep the path short: socket paths under it must fit in 100 bytes.
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="ft-bench-", dir=_short_temp_dir()))
        self._stack = contextlib.ExitStack()
        self._stack.callback(shutil.rmtree, self.folder, ignore_errors=True)
        self._broker: BrokerNode | None = None
        self.user_broker: UserBroker | None = None

    def use_broker(self, settings: BrokerSettings) -> None:
        """Use the user's own broker instead of a private one. Raises `FleetTrioError` if its login is of no use."""
        self.user_broker = self._stack.enter_context(UserBroker(settings, self.folder))

    def broker(self) -> BrokerNode:
        """Return the private broker, starting it on first use. RabbitMQ is downloaded if it is missing."""
        assert self.user_broker is None, "this benchmark needs control of the broker"
        if self._broker is None:
            self.progress.end()
            with reporting() as reporter:
                ensure_rabbitmq(reporter)
            self.progress.step("starting a private broker")
            self._broker = self._stack.enter_context(BrokerNode(self.folder / "broker"))
        return self._broker

    def broker_cpu_s(self) -> float:
        """Return the CPU time that the private broker has used, or 0 for the user's own."""
        return 0.0 if self.user_broker else cpu_s(self.broker().pid)

    @property
    def started_broker(self) -> BrokerNode | None:
        """The private broker, or None if no benchmark has needed it."""
        return self._broker

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stack.close()


def checkout() -> pathlib.Path | None:
    """Return the root of the source checkout, or None if fleettrio is not running from one."""
    root = pathlib.Path(__file__).resolve().parents[3]
    return root if (root / "benchmarks" / "results").is_dir() else None


def _short_temp_dir() -> str:
    default = tempfile.gettempdir()
    return default if len(os.fsencode(default)) <= 50 else "/tmp"  # noqa: S108 - the folder in it has a random name
