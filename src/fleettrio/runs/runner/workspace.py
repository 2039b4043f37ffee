"""One of a run's checkouts, with the set-up, the check and the tear-down that run in it."""

import contextlib
import errno
import math
import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from fleettrio._util.shell_commands import MAX_OUTPUT, Result, end_commands, run_command
from fleettrio.boundary.scratch import remove_scratch, scratch_of
from fleettrio.config.paths import Paths
from fleettrio.errors import FleetTrioError
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import MIN_FREE_BYTES, RunStore, free_bytes, is_disk_full
from fleettrio.runs.model.records import Run
from fleettrio.runs.runner.check_queue import turn
from fleettrio.runs.runner.guarded_shell import GuardedShell
from fleettrio.runs.runner.kept_modes import keeping_modes
from fleettrio.runs.runner.strict_shell import strict

HALTING = threading.Event()
"""Is set when the runner exits. No command may start then, nor its end be taken for a result."""
_TEARDOWN_S = 300.0
_NOT_FOUND = 127
_NOT_FOUND_HINT = (
    "\n[commands get the PATH of a login shell at the daemon's start; correct it, and run `fleettrio restart`]"
)
_SETS_VARIABLES = re.compile(r"(^|[;&|(\n])\s*(source|\.|export|eval|nvm use|\w+ activate)\s")
_VARIABLES_HINT = "\n[the check has its own shell, which the variables of set-up do not reach; set them in --check too]"
_OWN_TMP_HINT = "\n[these commands had an empty /tmp of their own, as on a new machine]"


class Verdict(NamedTuple):
    """`passed`, `check-failed`, `check-error`, `setup-error` or `filled-disk`, with the end of the output."""

    outcome: str
    output: str = ""
    was_stopped: bool = False
    """Whether a command reached a limit or was cancelled, so that a repeat is of no use."""
    modified: tuple[str, ...] = ()
    """The tracked files that the commands changed."""
    used_bytes: int = 0
    """The disk space that was in use at the end, beyond the tracked files."""
    had_own_tmp: bool = False

    @property
    def is_pass(self) -> bool:
        return self.outcome == "passed"

    @property
    def reason(self) -> str:
        return "disk-full" if self.outcome == "filled-disk" else self.outcome


class Watch(NamedTuple):
    """The owner of a set-up or a check."""

    is_cancelled: Callable[[], bool]
    report: Callable[[str, str], object] = lambda _step, _detail: None
    """Gets `other-check` with the name of the run that is ahead, and `setup` or `check`."""
    max_output: int = MAX_OUTPUT


def _block_if_halting() -> None:
    if HALTING.is_set():
        threading.Event().wait()


def _hint(run: Run, step: str, result: Result) -> str:
    """Return the likely cause of a failure that the output does not explain."""
    lacks_program = result.code == _NOT_FOUND
    is_unexplained = lacks_program or (bool(result.code) and run.state == "starting")
    if step == "check" and is_unexplained and _SETS_VARIABLES.search(run.options.setup):
        return _VARIABLES_HINT
    return _NOT_FOUND_HINT if lacks_program else ""


class Workspace:
    """The checkout `name`, whose commands get the environment of `profile`, and its sandbox or else the boundary.

    Methods raise `OSError` if the disk is full, unless the commands have filled it.
    """

    def __init__(self, paths: Paths, store: RunStore, repository: Repository, name: str, profile: str) -> None:
        self._paths = paths
        self._store = store
        self._profile = profile
        self._needs_teardown = store.folder / f"{name}.teardown"
        self._may_have_processes = True  # those of an earlier runner
        self.checkout = repository.checkout(name, store.run().plan)
        self.cwd = self.checkout.path / store.run().folder
        self.is_trusted = False
        """Whether its commands run outside the boundary, which is safe only for the operator's own commit."""
        self.tries_own_tmp = False
        """Whether its checks get a `/tmp` of their own before the base is known to pass with one."""
        self.teardown_failure = ""
        """The output of the last tear-down, if it failed."""

    def reset(self, commit: str, merge: str = "", *, warm: bool = False, has_commands: bool = True) -> None:
        if is_disk_full(self._store.folder):
            self.remove()
            self._require_space()
        self.release()
        self.checkout.reset(commit, merge, warm=warm, renews=has_commands and not warm)

    def set_up(self, watch: Watch) -> Verdict:
        """Run set-up, and end what it has started."""
        return self._in_turn(watch, check="", limit_s=math.inf)

    def verify(self, commit: str, watch: Watch, *, warm: bool = False, limit_s: float = math.inf) -> Verdict:
        """Check out a commit, set it up and check it. What set-up starts lasts until the check has ended."""
        self.reset(commit, warm=warm)
        return self._in_turn(watch, self._store.run().options.check, limit_s)

    def try_check(self, commit: str, watch: Watch, limit_s: float) -> Verdict:
        """Like `verify`, but run the check even after set-up has failed."""
        self.reset(commit)
        return self._in_turn(watch, self._store.run().options.check, limit_s, needs_setup=False)

    def has_shell(self, name: str) -> bool:
        with self.shell().opened() as shell:
            self._may_have_processes = True
            return run_command(":", self.cwd, shell.wrapper((name, "-c")), _TEARDOWN_S, lambda: False).code == 0

    def shell(self) -> GuardedShell:
        return GuardedShell(self._paths, self._store.run(), self._profile, self.checkout.path)

    def release(self) -> None:
        """End what the commands of an interrupted step have left."""
        self._end_commands()
        if self._needs_teardown.exists():
            run = self._store.run()
            with self._turn(run, Watch(lambda: False)), self._opened_shell(wants_own_tmp=False) as shell:
                self._tear_down(run, shell)

    @staticmethod
    def end_commands_of(workspaces: list[Workspace]) -> None:
        """End the commands of several workspaces with one search."""
        end_commands(*(workspace.cwd for workspace in workspaces))
        for workspace in workspaces:
            workspace._may_have_processes = False

    def remove(self) -> None:
        self.release()
        self.checkout.remove()
        remove_scratch(scratch_of(self.checkout.path))

    def discard(self) -> None:
        """Remove the checkout, or else move it out of the way."""
        try:
            self.remove()
        except OSError, FleetTrioError:
            self.checkout.set_aside()

    def _in_turn(self, watch: Watch, check: str, limit_s: float, *, needs_setup: bool = True) -> Verdict:
        run = self._store.run()
        if not (run.options.setup or check):
            return Verdict("passed")
        with self._turn(run, watch) as has_turn:
            if not has_turn:
                return Verdict("check-error", was_stopped=True)
            room = free_bytes(self._store.folder)
            deadline = time.monotonic() + limit_s
            wants_own_tmp = self.tries_own_tmp if run.has_own_tmp is None else run.has_own_tmp
            with self._opened_shell(wants_own_tmp=bool(check) and wants_own_tmp) as shell:
                if run.extra.teardown:
                    self._needs_teardown.touch()
                try:
                    verdict = self._set_up_and_check(run, shell, check, watch, deadline, needs_setup=needs_setup)
                except (OSError, FleetTrioError) as error:
                    if not is_disk_full(self._store.folder):
                        raise
                    verdict = Verdict("check-error", str(error))
                finally:
                    left = free_bytes(self._store.folder)
                    self._tear_down(run, shell)
        if not verdict.is_pass and left < MIN_FREE_BYTES:
            verdict = self._blame_full_disk(run, verdict, room)

        output = self.checkout.mask(verdict.output)
        if shell.has_own_tmp and not verdict.is_pass:
            output += _OWN_TMP_HINT
        return verdict._replace(output=output, used_bytes=max(0, room - left), had_own_tmp=shell.has_own_tmp)

    @contextlib.contextmanager
    def _opened_shell(self, *, wants_own_tmp: bool) -> Iterator[GuardedShell]:
        opened = self.shell().opened(is_trusted=self.is_trusted, wants_own_tmp=wants_own_tmp)
        with keeping_modes(self._store), opened as shell:
            yield shell

    def _set_up_and_check(
        self, run: Run, shell: GuardedShell, check: str, watch: Watch, deadline: float, *, needs_setup: bool
    ) -> Verdict:
        def execute(step: str, line: str, *, may_cut: bool) -> Result:
            if not line:
                return Result(0, "")
            watch.report(step, "")
            limit_s = min(run.options.idle_timeout_s, deadline - time.monotonic())
            result = self._run(run, shell, line, limit_s, must_stop, may_cut=may_cut, max_output=watch.max_output)
            return Result(result.code, result.output + _hint(run, step, result))

        def must_stop() -> bool:
            return is_disk_full(self._store.folder) or watch.is_cancelled()

        with shell.lending_ssh_agent() if run.options.setup else contextlib.nullcontext():
            result = execute("setup", run.options.setup, may_cut=True)
        if result.code is None or (result.code and needs_setup):
            return Verdict("setup-error", result.output, result.code is None)
        # Without a check of the base, nobody knows which files the check always changes.
        modified = [] if run.options.base_check and check else self.checkout.modified()
        if check:
            with self.checkout.checking():
                result = execute("check", check, may_cut=False)  # tests that were cut short have not passed
            modified = self.checkout.modified() if run.options.base_check and result.code == 0 else modified
        outcome = {0: "passed", None: "check-error"}.get(result.code, "check-failed")
        return Verdict(outcome, result.output, result.code is None, tuple(modified))

    def _blame_full_disk(self, run: Run, verdict: Verdict, room: int) -> Verdict:
        """The commands are to blame if they had twice the room that the base needs, and took most of it."""
        self.checkout.remove()
        if room < 2 * run.base_bytes + MIN_FREE_BYTES or free_bytes(self._store.folder) < room / 2:
            raise self._no_space()
        self._require_space()
        return Verdict("filled-disk", f"{verdict.output}\n[the commands filled the disk]", was_stopped=True)

    def _tear_down(self, run: Run, shell: GuardedShell) -> None:
        try:
            if run.extra.teardown:
                result = self._run(run, shell, run.extra.teardown, _TEARDOWN_S, lambda: False, may_cut=True)
                output = result.output + _hint(run, "teardown", result)
                self.teardown_failure = "" if result.code == 0 else output or f"exit code {result.code}"
        finally:
            self._end_commands()
        self._needs_teardown.unlink(missing_ok=True)

    def _end_commands(self) -> None:
        """The search reads every process of the machine, so it is not repeated until another command has started."""
        if self._may_have_processes:
            self.end_commands_of([self])

    @contextlib.contextmanager
    def _turn(self, run: Run, watch: Watch) -> Iterator[bool]:
        def keep_waiting(ahead: str) -> bool:
            watch.report("other-check", ahead)
            return not watch.is_cancelled()

        queue = self._paths.check_queue_dir
        with turn(queue, run.name, run.extra.parallel_checks, keep_waiting, is_first=run.state == "starting") as has:
            yield has

    def _run(
        self,
        run: Run,
        shell: GuardedShell,
        line: str,
        limit_s: float,
        must_stop: Callable[[], bool],
        *,
        may_cut: bool,
        max_output: int = MAX_OUTPUT,
    ) -> Result:
        wrapper = shell.wrapper(run.shell_argv(pipefail=run.has_pipefail))
        script = strict(line, may_cut=may_cut) if run.has_pipefail else line
        _block_if_halting()
        self._may_have_processes = True
        result = run_command(script, self.cwd, wrapper, limit_s, must_stop, keep=True, max_output=max_output)
        _block_if_halting()
        return result

    def _require_space(self) -> None:
        if is_disk_full(self._store.folder):
            raise self._no_space()

    def _no_space(self) -> OSError:
        return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self._store.folder))
