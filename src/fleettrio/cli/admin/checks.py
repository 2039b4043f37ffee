"""The `doctor` checks that need no daemon: programs, files, harness settings and the broker's port."""

import contextlib
import pathlib
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping

from fleettrio._util import tcp
from fleettrio._util.locations import SocketAddress
from fleettrio._util.locks import lock_holder
from fleettrio._util.own_copy import own_copy
from fleettrio.boundary.kernel import REMEDY, describe_unenforced, host_abi, missing_boundary, unenforced
from fleettrio.cli.admin.config import broker_config_problems
from fleettrio.cli.admin.managed_checks import check_managed_broker
from fleettrio.cli.admin.service_checks import check_logout
from fleettrio.cli.admin.setup import display_path
from fleettrio.cli.common.client_versions import version_warnings
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.config.settings import Config, load_config
from fleettrio.config.store_support import require_store_support
from fleettrio.config.uris import parse_uri
from fleettrio.daemon.doctor.ssh import unreadable_links
from fleettrio.daemon.doctor.store import disk_problems, incident_problems, store_problem
from fleettrio.daemon.store.health import StoreHealth
from fleettrio.daemon.store.integrity import check_store
from fleettrio.errors import ConfigError, StoreError
from fleettrio.identity.private_files import private_problem
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.integrations.harnesses.programs import can_run, hook_argv, hook_program, mcp_command
from fleettrio.integrations.setup.changes import Setup, harnesses_with_setup
from fleettrio.integrations.setup.undo_log import UndoLog
from fleettrio.panes.terminal import OLDEST_TMUX
from fleettrio.panes.tmux_program import tmux_program
from fleettrio.schema import Check
from fleettrio.ssh.links import read_links

_CONNECT_TIMEOUT_S = 2.0
_AMQP_HEADER = b"AMQP\x00\x00\x09\x01"


def offline_checks(env: Mapping[str, str]) -> list[Check]:
    """Run every check that needs no daemon, and return the results in display order."""
    checks = [_check_python(), _check_extension(), _check_tmux(), _check_boundary()]
    try:
        paths = resolve_paths(env)
        config = load_config(env)
    except ConfigError as problem:
        checks += [Check("config", ok=False, detail=line, fix=problem.hint) for line in problem.problems]
        return checks
    source = str(paths.config_file) if paths.config_file.exists() else "no file; using the defaults"
    refused = broker_config_problems(config)
    fix = f"edit {paths.config_file}"
    checks += [Check("config", ok=False, detail=line, fix=fix) for line in refused] or [
        Check("config", ok=True, detail=source)
    ]
    checks += _check_secrets(config, paths)
    checks += _check_harnesses(env, paths)
    checks += check_managed_broker(paths)
    checks += _check_brokers(config)
    checks += _check_saved_links(paths)
    checks.append(_check_lock(paths))
    checks += check_logout(paths, env)
    checks += _check_store(paths)
    return checks


def _check_python() -> Check:
    return Check("python", ok=True, detail=sys.version.split()[0])


def _check_extension() -> Check:
    from fleettrio import _accel

    if _accel.IMPLEMENTATION == "compiled":
        return Check("extension", ok=True, detail="compiled")
    if own_copy():
        return Check("extension", ok=True, detail="pure Python in use: `fleettrio connect` had none for this machine")
    reason = _accel.PROBLEM or "not built"
    fix = "install a C compiler and reinstall fleettrio (it works without the extension, but more slowly)"
    return Check("extension", ok=False, detail=f"pure Python in use: {reason}", fix=fix)


def _check_boundary() -> Check:
    """The check always passes, because a host that only starts runs elsewhere needs none."""
    if problem := missing_boundary():
        return Check("boundary", ok=True, detail=f"{problem}; {REMEDY}")
    parts = ("runs are confined by Landlock", describe_unenforced(unenforced(host_abi())))
    return Check("boundary", ok=True, detail="; ".join(filter(None, parts)))


def _check_tmux() -> Check:
    program = shutil.which(tmux_program())
    if program is None:
        fix = "apt-get install tmux (or: brew install tmux); `fleettrio claude` and the like also download it"
        return Check("tmux", ok=False, detail="not installed, so agents in terminals cannot be reached", fix=fix)
    try:
        found = subprocess.run([program, "-V"], capture_output=True, timeout=5, check=True)
    except (OSError, subprocess.SubprocessError) as problem:
        return Check("tmux", ok=False, detail=f"{program} failed to run: {problem}", fix="reinstall tmux")
    version = found.stdout.decode("utf-8", "replace").strip()
    numbers = re.search(r"(\d+)\.(\d+)", version)
    if numbers and (int(numbers[1]), int(numbers[2])) < OLDEST_TMUX:
        fix = "install tmux {}.{} or newer".format(*OLDEST_TMUX)
        return Check("tmux", ok=False, detail=f"{version} is too old", fix=fix)
    return Check("tmux", ok=True, detail=version)


def _check_secrets(config: Config, paths: Paths) -> list[Check]:
    """Check that the host key exists and that other users cannot read keys, tokens or passwords."""
    files = [("host key", paths.key_file), ("operator token", paths.token_file), ("owner key", paths.owner_key_file)]
    checks = [_check_private(name, file) for name, file in files if file.exists() or file.is_symlink()]
    if not paths.key_file.exists():
        is_new = config.is_standalone and not paths.store.exists()
        detail = "will be created on first start" if is_new else "missing"
        checks.append(Check("host key", ok=is_new, detail=detail, fix="fleettrio init"))
    if config.broker_section.password_file:
        checks.append(_check_password(pathlib.Path(config.broker_section.password_file)))
    return checks


def _check_private(name: str, file: pathlib.Path) -> Check:
    problem = private_problem(file)
    if problem is None:
        return Check(name, ok=True, detail="readable only by you")
    return Check(name, ok=False, detail=problem[0], fix=problem[1])


def _check_password(file: pathlib.Path) -> Check:
    """Check the password file's mode. The user chooses its directory, so that is not checked."""
    try:
        mode = file.stat().st_mode & 0o777
    except OSError as problem:
        return Check("password", ok=False, detail=f"{file}: {problem.strerror}", fix=f"write the password to {file}")
    if mode & 0o077:
        return Check("password", ok=False, detail=f"{file} has mode {mode:04o}", fix=f"chmod 600 {file}")
    return Check("password", ok=True, detail="readable only by you")


def _check_harnesses(env: Mapping[str, str], paths: Paths) -> list[Check]:
    """Check each harness that is installed or set up, and the fleettrio programs that harnesses run."""
    checks = [check for harness in HARNESSES for check in _check_harness(harness, env, paths)]
    checks += [check for harness in HARNESSES for check in _check_version(harness, env, paths)]
    return [*checks, *_check_programs(env)] if checks else []


def _check_version(harness: str, env: Mapping[str, str], paths: Paths) -> Iterator[Check]:
    """Report an unsupported version. That is a failure only after a setup, when no command is there to refuse it."""
    name = f"{harness} version"
    try:
        for warning in version_warnings(harness, env):
            yield Check(name, ok=True, detail=warning, fix=f"make `{harness} --version` work", warning=True)
    except ConfigError as problem:
        is_set_up = harness in harnesses_with_setup() and _is_set_up(harness, env, paths)
        yield Check(name, ok=not is_set_up, detail=str(problem), fix=problem.hint, warning=not is_set_up)


def _is_set_up(harness: str, env: Mapping[str, str], paths: Paths) -> bool:
    try:
        return Setup(harness, env, UndoLog(paths)).is_installed()
    except ConfigError:  # the harness's own check reports that
        return False


def _check_harness(harness: str, env: Mapping[str, str], paths: Paths) -> Iterator[Check]:
    if harness not in harnesses_with_setup():
        if shutil.which(harness, path=env.get("PATH")):
            yield Check(harness, ok=True, detail=f"needs no setup: use `fleettrio {harness}`")
        return
    command = f"fleettrio setup {harness}"
    try:
        setup = Setup(harness, env, UndoLog(paths))
        is_installed, missing, conflicting = setup.is_installed(), setup.missing(), setup.conflicts()
    except ConfigError as problem:
        yield Check(harness, ok=False, detail=problem.problems[0], fix=problem.hint or command)
        return
    if is_installed and not missing and conflicting:
        details = "; ".join(f"{display_path(conflict.file)} {conflict.detail}" for conflict in conflicting)
        yield Check(harness, ok=False, detail=f"set up, but {details}", fix=f"edit {display_path(conflicting[0].file)}")
    elif is_installed and not missing:
        yield Check(harness, ok=True, detail=f"set up for every session, in {display_path(setup.plan.folder)}")
    elif is_installed:
        files = ", ".join(display_path(path) for path in missing)
        yield Check(harness, ok=False, detail=f"set up, but missing or outdated: {files}", fix=command)
    elif shutil.which(harness, path=env.get("PATH")):
        yield Check(
            harness, ok=True, detail=f"not set up: use `fleettrio {harness}` for one session or `{command}` for all"
        )


def _check_programs(env: Mapping[str, str]) -> Iterator[Check]:
    """Check that the hook and MCP programs start. A broken hook would otherwise fail silently."""
    server = mcp_command()
    for name, program, argv in (("hook program", hook_program(), hook_argv()), ("MCP program", server[0], server)):
        ok = can_run(argv, env)
        fix = "" if ok else "reinstall fleettrio, then run `fleettrio doctor --fix setup`"
        detail = program if ok else f"{program} cannot start: it or its Python is missing"
        yield Check(name, ok=ok, detail=detail, fix=fix)


def _check_brokers(config: Config) -> list[Check]:
    if config.is_standalone:
        return [Check("broker port", ok=True, detail="not needed (standalone)")]
    if config.broker_section.socket:
        return [Check("broker port", ok=True, detail="not needed (the broker is reached through an ssh link)")]
    return [_check_broker(uri) for uri in config.broker_section.uris]


def _check_saved_links(paths: Paths) -> list[Check]:
    try:
        read_links(paths)
    except ConfigError as error:
        return [unreadable_links(error)]
    return []


def _check_broker(uri: str) -> Check:
    """Check that the broker's port responds, without logging in. Never show the URI, which may hold a password."""
    parts = parse_uri(uri)
    host, port, is_tls = parts.host, parts.port, parts.secure
    name = parts.shown if parts.is_ambiguous else f"{host}:{port}"
    fix = "start the broker, or correct `uris` in [broker]"
    try:
        with tcp.connect(host, port, _CONNECT_TIMEOUT_S) as link:
            if not is_tls:
                link.sendall(_AMQP_HEADER)
                if not link.recv(1):
                    return Check(
                        "broker port",
                        ok=False,
                        detail=f"{name} closed the connection; it does not support AMQP 0-9-1",
                        fix=fix,
                    )
    except TimeoutError:
        detail = f"{name} did not respond within {_CONNECT_TIMEOUT_S:.0f} s"
        return Check("broker port", ok=False, detail=detail, fix="check for a firewall or a hung broker")
    except OSError as problem:
        return Check(
            "broker port",
            ok=False,
            detail=f"{name}: {problem.strerror or problem}",
            fix=tcp.no_route_fix(problem.errno) or fix,
        )
    return Check("broker port", ok=True, detail=f"{name} is reachable")


def _check_lock(paths: Paths) -> Check:
    """Detect a daemon that holds the store lock but is unreachable, because it hangs or is in another namespace."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as probe, SocketAddress(paths.socket) as address:
        probe.settimeout(_CONNECT_TIMEOUT_S)
        if probe.connect_ex(address) == 0:
            return Check("home", ok=True, detail=str(paths.state_dir))
    holder = lock_holder(paths.store)
    if holder is None:
        return Check("home", ok=True, detail=str(paths.state_dir))
    process = f" (process {holder})" if holder else ""
    detail = f"another daemon{process} has locked {paths.store} but is not listening on {paths.socket}"
    return Check("home", ok=False, detail=detail, fix="fleettrio down", reason="locked")


def _check_store(paths: Paths) -> list[Check]:
    """Check the whole store file and its disk, and report the incidents that the daemon has recorded."""
    unsupported = []
    try:
        require_store_support(paths.store, as_new=True)
    except StoreError as error:
        unsupported.append(Check("store", ok=False, detail=str(error), fix=error.hint))
    try:
        require_store_support(paths.store)
    except StoreError:  # the daemon would not open it either
        return unsupported
    problems = incident_problems(StoreHealth(paths.store))
    try:
        check_store(paths.store)
    except StoreError as error:
        problems = [store_problem(error, "store file"), *(one for one in problems if one.reason != error.reason)]
    return [*unsupported, *(disk_problems(paths.state_dir) if paths.state_dir.exists() else ()), *problems]
