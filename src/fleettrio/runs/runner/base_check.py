"""Try a run's commands before its first task: on broken source files, where they should fail, and then on the base."""

import os
from collections.abc import Iterator
from typing import NamedTuple

from fleettrio._util.answers import shorten
from fleettrio._util.usertext import escaped
from fleettrio.boundary.accesses import Accesses
from fleettrio.boundary.advice import advise, named_paths
from fleettrio.runs.audit.broken_sources import break_sources
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.runner.availability import Obstacle
from fleettrio.runs.runner.strict_shell import can_hide_failure
from fleettrio.runs.runner.workspace import Verdict, Watch, Workspace

BROKEN_LIMIT_S = 300.0
_NO_SETUP = (
    "set-up fails on your HEAD, so the first tasks start without it, and must make it work. Its output ends with"
)
_FLAKY = "your commands failed once on your HEAD, and then passed, so a test may be flaky. That output ended with"


class _Trial(NamedTuple):
    """One run of the commands on the base."""

    verdict: Verdict
    teardown_failure: str

    @property
    def has_failed(self) -> bool:
        return bool(self.teardown_failure) or not (self.verdict.is_pass or self.verdict.was_stopped)


class BaseCheck:
    """Uses two checkouts, so that a set-up that works only once, or only in one folder, fails at the start."""

    def __init__(self, store: RunStore, repository: Repository, first: Workspace, second: Workspace) -> None:
        self._store = store
        self._repository = repository
        self._first = first
        self._second = second
        self._run = store.run()

    def refusal(self) -> Obstacle | None:
        """Store what the commands show about the project. Return why they can give no true verdict, if so."""
        options = self._run.options
        if not (options.setup or options.check):
            return None
        self._choose_shell()
        has_check = bool(options.check and options.base_check)
        commands = (options.check, options.setup)
        objects = self._repository.objects
        broken = break_sources(objects, self._run.base, commands, self._run.folder) if has_check else ""
        can_fail = self._try_broken(broken) if broken else None
        if not broken:
            self._first.set_up(self._watch())
        self._first.remove()
        first = self._try_base(has_check=has_check)
        (verdict, failure), obstacle = self._blame_boundary(first, has_check=has_check)
        warnings = []
        if verdict.is_pass and not first.verdict.is_pass:
            warnings.append(f"{_FLAKY}: {first.verdict.output[-500:].strip()}")
        lacks_setup = verdict.outcome == "setup-error" and not (options.base_check or verdict.was_stopped)
        if not (obstacle or lacks_setup):
            obstacle = self._blame_hidden_failure(verdict)
        if lacks_setup:
            warnings.append(f"{_NO_SETUP}: {verdict.output[-500:].strip()}")
        if failure:
            warnings.append(f"tear-down failed on your HEAD: {shorten(failure, 500)}")
        self._first.remove()
        self._second.remove()
        with self._store.editing_run() as run:
            run.check_can_fail = can_fail
            run.warnings = [*dict.fromkeys((*run.warnings, *warnings))]
            run.base_modified = [*verdict.modified]
            run.base_bytes = verdict.used_bytes
            run.base_lacks_setup = lacks_setup
        if obstacle:
            return obstacle
        if verdict.is_pass or lacks_setup:
            return Obstacle("check-cannot-fail") if can_fail is False else None
        return Obstacle(verdict.reason, "\n".join((verdict.output, *self._hints(verdict))))

    def _choose_shell(self) -> None:
        self._first.reset(self._run.base)
        has_bash = self._first.has_shell("bash")
        with self._store.editing_run() as run:
            run.shell = "bash" if has_bash else "/bin/sh"
            run.has_pipefail = has_bash

    def _try_broken(self, commit: str) -> bool | None:
        verdict = self._first.try_check(commit, self._watch("broken-sources"), BROKEN_LIMIT_S)
        return None if verdict.was_stopped else not verdict.is_pass

    def _try_base(self, *, has_check: bool) -> _Trial:
        if has_check:
            verdict = self._second.verify(self._run.base, self._watch())
        else:
            self._second.reset(self._run.base)
            verdict = self._second.set_up(self._watch())
        return _Trial(verdict, self._second.checkout.mask(self._second.teardown_failure))

    def _try_outside(self, *, has_check: bool) -> _Trial:
        self._second.remove()
        self._second.is_trusted = True
        try:
            return self._try_base(has_check=has_check)
        finally:
            self._second.is_trusted = False

    def _blame_boundary(self, first: _Trial, *, has_check: bool) -> tuple[_Trial, Obstacle | None]:
        """Blame the boundary if a command fails inside twice and passes outside. Also return the last trial inside."""
        shell = self._second.shell()
        if not first.has_failed or shell.guard != "boundary":
            return first, None

        boundary = shell.boundary()
        named = map(os.path.dirname, named_paths(f"{first.verdict.output}\n{first.teardown_failure}"))
        state_dir = os.path.realpath(self._store.folder.parent.parent)
        with Accesses(boundary, named, ignored=[state_dir]) as accesses:
            outside = self._try_outside(has_check=has_check)
            if not _confined_step(first, outside):
                return first, None
            used = accesses.take()
            self._second.remove()
            second = self._try_base(has_check=has_check)
            of_others = accesses.take()  # nothing inside can have used these

        if not (step := _confined_step(second, outside)):
            return second, None
        output = second.teardown_failure if step == "teardown" else second.verdict.output
        advice = advise(boundary, output, {path: access for path, access in used.items() if path not in of_others})
        return second, Obstacle(f"{step}-confined", f"{output.rstrip()}\n{escaped(advice)}".strip())

    def _blame_hidden_failure(self, verdict: Verdict) -> Obstacle | None:
        """Repeat a failure in a plain shell, since the operator may only know the command to pass there."""
        if verdict.was_stopped or verdict.outcome not in ("setup-error", "check-failed"):
            return None
        is_check = verdict.outcome == "check-failed"
        line = self._run.options.check if is_check else self._run.options.setup
        if not (self._store.run().has_pipefail and can_hide_failure(line)):
            return None
        self._set_pipefail(is_on=False)
        try:
            plain = self._try_base(has_check=is_check).verdict
        finally:
            self._set_pipefail(is_on=True)
        reason = "check-hides-failure" if is_check else "setup-hides-failure"
        return Obstacle(reason, verdict.output) if plain.is_pass else None

    def _set_pipefail(self, *, is_on: bool) -> None:
        with self._store.editing_run() as run:
            run.has_pipefail = is_on

    def _watch(self, phase: str = "") -> Watch:
        def report(step: str, detail: str) -> None:
            self._store.enter("starting", step if detail else phase or step, detail)

        return Watch(lambda: self._store.run().is_abandoned, report)

    def _hints(self, verdict: Verdict) -> Iterator[str]:
        """Say how a checkout differs from the operator's clone."""
        path = self._second.checkout.path
        is_hidden = any(part.startswith(".") for part in path.parts)
        if verdict.outcome == "check-failed" and is_hidden and self._uses_express():
            yield f"[the checkout was {path}; some programs, such as Express, ignore files below a hidden folder]"
        if self._run.options.setup and self._second.shell().guard == "sandbox":
            yield "[set-up and the check each have their own sandbox, so the check must start any server that it needs]"

    def _uses_express(self) -> bool:
        search = ("grep", "-l", "-F", '"express"', self._run.base, "--", "package.json", "*/package.json")
        return bool(self._repository.objects.git.using(GIT_LITERAL_PATHSPECS="0")(*search, codes=(0, 1)))


def _confined_step(inside: _Trial, outside: _Trial) -> str:
    """Return the step that has failed only inside, or ""."""
    has_set_up_outside = outside.verdict.outcome != "setup-error" and not outside.verdict.was_stopped
    if inside.verdict.outcome == "setup-error" and has_set_up_outside:
        return "setup"
    if outside.verdict.is_pass and not inside.verdict.is_pass:
        return "check"
    if inside.teardown_failure and not outside.teardown_failure:
        return "teardown"
    return ""
