"""`fleettrio doctor`: run the offline checks and the daemon's own, and apply fixes."""

import os
from collections.abc import Mapping

import click

from fleettrio._util.phrases import counted
from fleettrio.cli.admin.checks import offline_checks
from fleettrio.cli.admin.probe import probe
from fleettrio.cli.admin.setup import display_path
from fleettrio.cli.admin.store import fix_store
from fleettrio.cli.common.connect import connect, try_connect
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.options import DURATION, json_option
from fleettrio.cli.common.outdated import build_problem
from fleettrio.cli.common.output import advise, echo, print_json
from fleettrio.client.connection import CallFailed, ConnectionLost
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.errors import FAILED
from fleettrio.integrations.setup.changes import Setup, harnesses_with_setup
from fleettrio.integrations.setup.undo_log import UndoLog
from fleettrio.schema import Check, DoctorReport, Done, Empty
from fleettrio.transports.text.sanitise import one_line

_FIXES = {"clock": "accept_clock", "clone": "copy_ended", "safe": "leave_safe"}
"""Maps each `--fix` value to its socket method."""
_SETUP, _STORE = "setup", "store"
_NAME_LIMIT = 40
"""Maximum displayed length of a check name."""


@click.command(
    epilog="\b\nExamples:\n  fleettrio doctor\n  fleettrio doctor --json\n  fleettrio doctor --fix clock\n"
    "  fleettrio doctor --probe claude",
)
@json_option
@click.option(
    "--fix",
    type=click.Choice([*_FIXES, _SETUP, _STORE]),
    help="Apply a fix. clock: confirm that the clock is correct after it was ahead. clone: confirm that no other "
    "machine still uses this host's key. safe: leave safe mode after fixing the cause of repeated crashes. "
    "setup: restore missing entries written by `fleettrio setup`. store: repair a damaged store, or confirm "
    "that a lost or replaced one has been dealt with.",
)
@click.option(
    "--probe",
    "harness",
    metavar="HARNESS",
    help="Send a test message to an agent in HARNESS and check that it arrives.",
)
@click.option("--limit", type=DURATION, default="60s", show_default=True, help="Time limit for --probe.")
def doctor(as_json: bool, fix: str | None, harness: str | None, limit: float) -> int:
    """Diagnose problems and suggest fixes.

    Runs fewer checks if the daemon is not running. Exits with 3 if a check fails. A warning, such as an agent at its
    usage limit, does not change the exit code.

    With --probe, exits with 0 if the agent received the message, 3 if it was not delivered, and 5 if delivery could not
    be confirmed.
    """
    if harness:
        return probe(harness, limit_s=limit, as_json=as_json)
    if fix == _SETUP:
        return _fix_setup()
    if fix == _STORE:
        return fix_store()
    if fix:
        with connect() as client:
            done: Done = client.call(_FIXES[fix], Empty())
        echo(done.detail)
        return 0
    offline = offline_checks(os.environ)
    checks = _merge(offline, _daemon_checks())
    if as_json:
        print_json(DoctorReport(checks))
    else:
        _print_checks(checks)
    return 0 if all(check.ok for check in checks) else FAILED


def _fix_setup() -> int:
    paths = resolve_paths(os.environ)
    require_operator(paths)
    written = _restore_setups(os.environ, paths)
    echo(f"restored: {', '.join(written)}" if written else "nothing to restore")
    return 0


def _restore_setups(env: Mapping[str, str], paths: Paths) -> list[str]:
    """Restore missing entries of earlier setups and return the files written. May raise `ConfigError`."""
    written = []
    for harness in harnesses_with_setup():
        setup = Setup(harness, env, UndoLog(paths))
        if setup.is_recorded and (changes := setup.plan_install()):
            setup.install(changes)
            written += [display_path(change.file.path) for change in changes]
    return written


def _merge(offline: list[Check], online: list[Check]) -> list[Check]:
    """Join both lists, without the daemon's checks that repeat or contradict a problem that was found offline."""
    reasons = {check.reason for check in offline if check.reason}
    has_store_problem = any(check.name.startswith("store") for check in offline)
    fresh = (check for check in online if check.reason not in reasons)
    return offline + [check for check in fresh if not (has_store_problem and check.name == "store" and check.ok)]


def _daemon_checks() -> list[Check]:
    """Fetch the daemon's own checks, or report why it is unreachable."""
    try:
        client = try_connect(warns=False)
        if client is None:
            return [Check("daemon", ok=False, detail="not running", fix="fleettrio up")]
        with client:
            report: DoctorReport = client.call("doctor", Empty())
            outdated = build_problem(client.call("status", Empty()))
            detail = f"running, process {client.welcome.pid}"
    except (CallFailed, ConnectionLost) as problem:
        return [Check("daemon", ok=False, detail=str(problem), fix=problem.hint)]
    return [Check("daemon", ok=True, detail=detail), *filter(None, [outdated]), *report.checks]


def _print_checks(checks: list[Check]) -> None:
    names = [one_line(check.name, _NAME_LIMIT) for check in checks]
    width = max(map(len, names))
    for name, check in zip(names, checks, strict=True):
        mark = "problem" if not check.ok else "warning" if check.warning else "ok"
        echo(f"{name:<{width}}  {mark:<7}  {one_line(check.detail, 400)}", indent=" " * (width + 11))
        if mark != "ok" and check.fix:
            advise(f"{'':<{width}}  → {one_line(check.fix, 400)}", indent=" " * (width + 4))
    failures, warnings = sum(not check.ok for check in checks), sum(check.warning for check in checks)
    summary = [f"{failures} of {len(checks)} checks failed"] if failures else []
    if warnings:
        summary.append(counted(warnings, "warning"))
    print(", ".join(summary) or "all checks passed")
