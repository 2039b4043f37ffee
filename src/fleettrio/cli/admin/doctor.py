"""`status` and `doctor`: how this host is, and what to do about it.

What `doctor` can see without a daemon: the files, the programs, the broker's port.

What `doctor` sees of the harnesses here: set up or not, whole or not, and whether what they run is there.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import pathlib
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from urllib.parse import urlsplit

import click

from fleettrio.cli.admin.config import border_problems
from fleettrio.cli.admin.probe import probe
from fleettrio.cli.admin.setup import short
from fleettrio.cli.common.body import DURATION
from fleettrio.cli.common.connect import connect, require_person, try_connect
from fleettrio.cli.common.fleet_view import broker_words, print_problems, print_top
from fleettrio.cli.common.output import at_time, print_json, say
from fleettrio.client.connection import CallFailed, ConnectionLost
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.config.settings import Config, load_config
from fleettrio.errors import FAILED, NO_BROKER, ConfigError, StoreError
from fleettrio.identity.private_files import private_problem
from fleettrio.integrations.harnesses.programs import hook_program, mcp_command
from fleettrio.integrations.setup.changes import Setup
from fleettrio.integrations.setup.conflicts import obstacles
from fleettrio.integrations.setup.plans import HARNESSES
from fleettrio.integrations.setup.undo_log import Records
from fleettrio.schema import Check, DoctorReport, Done, Empty, Status
from fleettrio.store.lock import lock_path
from fleettrio.store.snapshot import look_at_store
from fleettrio.transports.text.sanitise import one_line

__all__ = ("doctor", "harness_checks", "offline_checks", "set_up_again", "status")

_CONNECT_S = 2.0
_TMUX_SINCE = (3, 3)
"""Older ones were not tried; 3.3 is what the facts about panes were found with."""
_AMQP_HELLO = b"AMQP\x00\x00\x09\x01"

_FIXES = {"clock": "accept_clock", "clone": "copy_ended", "safe": "leave_safe"}
"""What the daemon is told by each."""
_SETUP = "setup"
_NAME_LIMIT = 40
"""Of what was looked at."""


def harness_checks(env: Mapping[str, str], paths: Paths) -> list[Check]:
    """A line for each harness that is installed or set up, and one for the programs that they all run."""
    checks = [check for harness in HARNESSES for check in _of_harness(harness, env, paths)]
    return [*checks, *_programs()] if checks else []


def set_up_again(env: Mapping[str, str], paths: Paths) -> list[str]:
    """Write what is missing where a person set it up before; the files that were written. Raises `ConfigError`."""
    written = []
    for harness in HARNESSES:
        one = Setup(harness, env, Records(paths))
        if one.is_recorded and (changes := one.to_do()):
            one.do(changes)
            written += [short(change.file.path) for change in changes]
    return written


def _of_harness(harness: str, env: Mapping[str, str], paths: Paths) -> Iterator[Check]:
    command = f"fleettrio setup {harness}"
    try:
        one = Setup(harness, env, Records(paths))
        is_there, missing, hindering = one.is_there(), one.missing(), obstacles(one.plan)
    except ConfigError as problem:
        yield Check(harness, ok=False, detail=problem.problems[0], fix=problem.hint or command)
        return
    if is_there and not missing and hindering:
        details = "; ".join(f"{short(obstacle.file)} {obstacle.detail}" for obstacle in hindering)
        yield Check(harness, ok=False, detail=f"set up, but {details}", fix=f"edit {short(hindering[0].file)}")
    elif is_there and not missing:
        yield Check(harness, ok=True, detail=f"set up for every session, in {short(one.plan.folder)}")
    elif is_there:
        files = ", ".join(short(path) for path in missing)
        yield Check(harness, ok=False, detail=f"set up, but something of ours is missing in {files}", fix=command)
    elif shutil.which(harness, path=env.get("PATH")):
        yield Check(harness, ok=True, detail=f"not set up: `fleettrio {harness}` tells one session, `{command}` all")


def _programs() -> Iterator[Check]:
    """What the harnesses are told to run. A hook that is not there says nothing, so nobody would notice."""
    for name, program in (("hook program", hook_program()), ("MCP program", mcp_command()[0])):
        is_good = os.access(program, os.X_OK)
        fix = "" if is_good else "install fleettrio again, then: fleettrio doctor --fix setup"
        detail = program if is_good else f"{program} is not there, or cannot be run"
        yield Check(name, ok=is_good, detail=detail, fix=fix)


def offline_checks(env: Mapping[str, str]) -> list[Check]:
    """Every check that needs no daemon, in the order of reading."""
    checks = [_python(), _extension(), _tmux()]
    try:
        paths = resolve_paths(env)
        config = load_config(env)
    except ConfigError as problem:
        checks += [Check("config", ok=False, detail=line, fix=problem.hint) for line in problem.problems]
        return checks
    where = str(paths.config_file) if paths.config_file.exists() else "no file, all defaults"
    refused = border_problems(config)
    fix = f"edit [broker] in {paths.config_file}"
    checks += [Check("config", ok=False, detail=line, fix=fix) for line in refused] or [
        Check("config", ok=True, detail=where)
    ]
    checks += _secrets(config, paths)
    checks += harness_checks(env, paths)
    checks += _brokers(config)
    checks.append(_lock(paths))
    checks += _store(paths)
    return checks


def _python() -> Check:
    found = sys.version.split()[0]
    is_good = (3, 11) <= sys.version_info[:2] < (3, 14)
    return Check("python", ok=is_good, detail=found, fix="" if is_good else "install Python 3.11, 3.12 or 3.13")


def _extension() -> Check:
    from fleettrio import _accel

    if _accel.IMPLEMENTATION == "compiled":
        return Check("extension", ok=True, detail="compiled")
    why = _accel.PROBLEM or "not built"
    fix = "install a C compiler and the package again (messages work without it, slower)"
    return Check("extension", ok=False, detail=f"pure Python in use: {why}", fix=fix)


def _tmux() -> Check:
    program = shutil.which("tmux")
    if program is None:
        fix = "apt-get install tmux (or: brew install tmux)"
        return Check("tmux", ok=False, detail="not installed: no agent in a terminal can be reached", fix=fix)
    try:
        found = subprocess.run([program, "-V"], capture_output=True, timeout=5, check=True)
    except (OSError, subprocess.SubprocessError) as problem:
        return Check("tmux", ok=False, detail=f"{program} does not run: {problem}", fix="install tmux again")
    version = found.stdout.decode("utf-8", "replace").strip()
    numbers = re.search(r"(\d+)\.(\d+)", version)
    if numbers and (int(numbers[1]), int(numbers[2])) < _TMUX_SINCE:
        fix = "install tmux 3.3 or newer"
        return Check("tmux", ok=False, detail=f"{version} is older than what was tested", fix=fix)
    return Check("tmux", ok=True, detail=version)


def _secrets(config: Config, paths: Paths) -> list[Check]:
    """Keys, tokens and passwords that others could read."""
    files = [("host key", paths.key_file), ("operator token", paths.token_file), ("owner key", paths.owner_key_file)]
    checks = [_private(name, file) for name, file in files if file.exists() or file.is_symlink()]
    if not paths.key_file.exists():
        is_new = config.is_standalone and not paths.store.exists()
        detail = "none yet: the first start makes it" if is_new else "there is none"
        checks.append(Check("host key", ok=is_new, detail=detail, fix="fleettrio init"))
    if config.broker_section.password_file:
        checks.append(_password(pathlib.Path(config.broker_section.password_file)))
    return checks


def _private(name: str, file: pathlib.Path) -> Check:
    problem = private_problem(file)
    if problem is None:
        return Check(name, ok=True, detail="readable by you alone")
    return Check(name, ok=False, detail=problem[0], fix=problem[1])


def _password(file: pathlib.Path) -> Check:
    """The broker's password lies where its owner chose, so only the file's own mode is judged."""
    try:
        mode = file.stat().st_mode & 0o777
    except OSError as problem:
        return Check("password", ok=False, detail=f"{file}: {problem.strerror}", fix=f"write the password to {file}")
    if mode & 0o077:
        return Check("password", ok=False, detail=f"{file} has mode {mode:04o}", fix=f"chmod 600 {file}")
    return Check("password", ok=True, detail="readable by you alone")


def _brokers(config: Config) -> list[Check]:
    if config.is_standalone:
        return [Check("broker port", ok=True, detail="standalone: none is needed")]
    return [_broker(uri) for uri in config.broker_section.uris]


def _broker(uri: str) -> Check:
    """Whether something answers at the port; the login is the daemon's to try. Never shows the URI."""
    parts = urlsplit(uri)
    host, is_tls = parts.hostname or "", parts.scheme == "amqps"
    port = parts.port or (5671 if is_tls else 5672)
    name, fix = f"{host}:{port}", "start the broker there, or correct [broker] uris"
    try:
        with socket.create_connection((host, port), timeout=_CONNECT_S) as link:
            if not is_tls:
                link.sendall(_AMQP_HELLO)
                if not link.recv(1):
                    return Check("broker port", ok=False, detail=f"{name} hangs up: no AMQP 0-9-1 there", fix=fix)
    except TimeoutError:
        detail = f"{name} does not answer within {_CONNECT_S:.0f} s"
        return Check("broker port", ok=False, detail=detail, fix="look for a firewall or a frozen broker")
    except OSError as problem:
        return Check("broker port", ok=False, detail=f"{name}: {problem.strerror or problem}", fix=fix)
    return Check("broker port", ok=True, detail=f"{name} answers")


def _store(paths: Paths) -> list[Check]:
    """Nothing where a daemon could open it: one that runs says more of it."""
    try:
        look_at_store(paths.store)
    except StoreError as problem:
        return [Check("store file", ok=False, detail=str(problem), fix=problem.hint)]
    return []


def _lock(paths: Paths) -> Check:
    """A daemon that holds the home without answering on its socket is stuck, or of another namespace."""
    with contextlib.closing(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)) as probe:
        probe.settimeout(_CONNECT_S)
        if probe.connect_ex(str(paths.socket)) == 0:
            return Check("home", ok=True, detail=str(paths.state_dir))
    file = lock_path(paths.store)
    if not file.exists():
        return Check("home", ok=True, detail=str(paths.state_dir))
    with file.open("rb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:
            holder = lock.read(32).decode("ascii", "replace").strip()
            who = f" (process {holder})" if holder.isdigit() else ""
            return Check(
                "home",
                ok=False,
                detail=f"a second daemon{who} holds {file} and does not answer on {paths.socket}",
                fix=f"end it: kill {holder}" if holder.isdigit() else "end that daemon",
            )
    return Check("home", ok=True, detail=str(paths.state_dir))


@click.command(epilog="\b\nExamples:\n  fleettrio status\n  fleettrio status --check || fleettrio doctor")
@click.option("--check", is_flag=True, help="Exit 3 when something is wrong, 8 when the broker is not reached.")
@click.option("--json", "as_json", is_flag=True, help="Print the facts as JSON.")
def status(check: bool, as_json: bool) -> int:
    """This host's daemon: its broker, mail, problems."""
    with connect() as client:
        found: Status = client.call("status", Empty())
    if as_json:
        print_json(found)
    else:
        _print_status(found)
    if not check:
        return 0
    if found.broker not in ("standalone", "connected"):
        return NO_BROKER
    return FAILED if found.problems else 0


def _print_status(found: Status) -> None:
    print_top(found)
    refused = ", ".join(f"{one_line(reason, 40)} {count}" for reason, count in sorted(found.refused.items()))
    how = f"{found.implementation}, {found.lane} lane" if found.lane else found.implementation
    facts = [
        ("daemon", f"version {found.version} ({how}), process {found.pid}"),
        ("started", at_time(found.started_at)),
        ("home", found.home),
        ("broker", broker_words(found)),
        ("hosts", f"{len(found.fleet.hosts)}, agents {len(found.fleet.agents)}"),
        ("refused", refused or "none"),
    ]
    for name, value in facts:
        say(f"  {name:<8} {value}", indent=" " * 11)
    print_problems(found)


@click.command(
    epilog="\b\nExamples:\n  fleettrio doctor\n  fleettrio doctor --json\n  fleettrio doctor --fix clock\n"
    "  fleettrio doctor --probe claude",
)
@click.option("--json", "as_json", is_flag=True, help="Print the facts as JSON.")
@click.option(
    "--fix",
    type=click.Choice([*_FIXES, _SETUP]),
    help="clock: this host's clock is right, though it was ahead once. clone: no other machine uses its key any more."
    " safe: what made the daemon die again and again is mended. setup: what `fleettrio setup` wrote is written again"
    " where it is missing.",
)
@click.option(
    "--probe", "harness", metavar="HARNESS", help="Send one marked message to an agent in this harness: did it see it?"
)
@click.option("--limit", type=DURATION, default="60s", show_default=True, help="How long --probe waits.")
def doctor(as_json: bool, fix: str | None, harness: str | None, limit: float) -> int:
    """Look for what is wrong. Each line is `ok`, or a problem and what mends it.

    Works without a daemon too, and then sees less. Exit code 3 when there is a problem.

    With --probe: exit code 0 when the agent saw the message, 5 when nobody knows, 3 when it was not delivered.
    """
    if harness:
        return probe(harness, limit_s=limit, as_json=as_json)
    if fix == _SETUP:
        return _set_up_again()
    if fix:
        with connect() as client:
            done: Done = client.call(_FIXES[fix], Empty())
        say(done.detail)
        return 0
    checks = offline_checks(os.environ) + _daemon_checks()
    if as_json:
        print_json(DoctorReport(checks))
    else:
        _print_checks(checks)
    return 0 if all(check.ok for check in checks) else FAILED


def _set_up_again() -> int:
    paths = resolve_paths(os.environ)
    require_person(paths)
    written = set_up_again(os.environ, paths)
    say(f"written: {', '.join(written)}" if written else "nothing that was set up is missing")
    return 0


def _daemon_checks() -> list[Check]:
    """What the running daemon knows of itself."""
    try:
        client = try_connect()
        if client is None:
            return [Check("daemon", ok=False, detail="not running", fix="fleettrio up")]
        with client:
            report: DoctorReport = client.call("doctor", Empty())
            detail = f"running, process {client.welcome.pid}"
    except (CallFailed, ConnectionLost) as problem:
        return [Check("daemon", ok=False, detail=str(problem), fix=problem.hint)]
    return [Check("daemon", ok=True, detail=detail), *report.checks]


def _print_checks(checks: list[Check]) -> None:
    names = [one_line(check.name, _NAME_LIMIT) for check in checks]
    wide = max(map(len, names))
    for name, check in zip(names, checks, strict=True):
        mark = "ok" if check.ok else "problem"
        say(f"{name:<{wide}}  {mark:<7}  {one_line(check.detail, 400)}", indent=" " * (wide + 11))
        if not check.ok and check.fix:
            say(f"{'':<{wide}}  → {one_line(check.fix, 400)}", indent=" " * (wide + 4))
    bad = sum(not check.ok for check in checks)
    print("all is well" if not bad else f"{bad} of {len(checks)} checks found a problem")
