"""The command line that starts Codex as an agent."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fleettrio.integrations.edits.plans import home_of
from fleettrio.integrations.harnesses.codex import configuration
from fleettrio.integrations.harnesses.launch import UUID, Launch
from fleettrio.integrations.harnesses.programs import MCP_NAME, RUN_TOOLS
from fleettrio.integrations.harnesses.requirements import Requirements, Setting
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.integrations.harnesses.unattended import Unattended

__all__ = ("REQUIREMENTS", "RESUME", "UTILITIES", "launch", "permit", "thread_options")

UTILITIES = frozenset(
    {"agents", "app-server", "apply", "a", "archive", "cloud", "completion", "debug", "delete", "doctor", "exec-server"}
    | {"features", "help", "login", "logout", "mcp", "mcp-server", "migrate-nfs-db", "migrate-rollouts", "plugin"}
    | {"queue", "remote-control", "sandbox", "unarchive", "update"}
)


def _is_saved(session: str, env: Mapping[str, str]) -> bool:
    folder = Path(env.get("CODEX_HOME") or home_of(env) / ".codex")
    return any(folder.glob(f"sessions/**/*{session}*"))


RESUME = Resume(
    arguments=("resume",),
    flags=frozenset(
        {"--approve-for-me", "--dangerously-bypass-approvals-and-sandbox", "--no-alt-screen", "--oss", "--search"}
        | {"--no-daemon", "--strict-config", "--yolo"}
    ),
    options=frozenset(
        {"--add-dir", "--ask-for-approval", "-a", "--cd", "-C", "--disable", "--enable", "--local-provider"}
        | {"--model", "-m", "--profile", "-p", "--sandbox", "-s"}
    ),
    settings=frozenset({"--config", "-c"}),
    selectors=frozenset({"--all", "--image", "-i", "--last"}),
    variables=("CODEX_HOME",),
    files=("$CODEX_HOME/config.toml", "$HOME/.codex/config.toml", ".codex/config.toml"),
    is_saved=_is_saved,
)
_HELP_S = 15.0
_ROOTS = "sandbox_workspace_write.writable_roots"
_SETTINGS = ("/etc/codex/config.toml", "$CODEX_HOME/config.toml|$HOME/.codex/config.toml", ".codex/config.toml")
REQUIREMENTS = Requirements(
    options=("--disable hooks", r"(-c|--config) features\.hooks\s*=\s*false"),
    settings=(
        Setting("features.hooks", False, _SETTINGS),
        Setting("allow_managed_hooks_only", True, ("/etc/codex/requirements.toml",)),
    ),
    only_warns=True,
)


def launch(program: str, arguments: tuple[str, ...], _env: Mapping[str, str]) -> Launch:
    first = arguments[0] if arguments else ""
    # Without --no-daemon, a shared server starts the hooks and tools, with the identity of its first session.
    is_headless = first in ("exec", "e", "review")
    no_daemon = () if is_headless or not _supports(program, "--no-daemon") else ("--no-daemon",)
    overrides = [arg for value in configuration.overrides(required=True) for arg in ("-c", value)]
    is_resumed = first == "resume" and len(arguments) > 1 and UUID.fullmatch(arguments[1])
    return Launch((*no_daemon, *overrides, *arguments), session=arguments[1] if is_resumed else "")


def _supports(program: str, option: str) -> bool:
    """Return whether the program's help mentions `option`. An older version would refuse to start with it."""
    try:
        done = subprocess.run([program, "--help"], capture_output=True, timeout=_HELP_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return option.encode() in done.stdout


def permit(plan: Launch, session: Unattended) -> Launch:
    """Select the sandbox in which the worktree is writable and its git directory is not."""
    plan = plan.adding("-c", "check_for_update_on_startup=false")  # its notice is a dialog
    if session.permit.everything:
        return plan.adding("--dangerously-bypass-approvals-and-sandbox")
    if _has_own_sandbox(session, _SETTINGS):
        return plan.adding(*session.add_dir)
    return plan.adding("--sandbox=workspace-write", *session.add_dir, *(f"--add-dir={one}" for one in _caches(session)))


def thread_options(session: Unattended) -> dict[str, Any]:
    """Return the same for a thread of `app-server`, which ignores the settings of a project that is not trusted.

    They have no `cwd`, because Codex would save that folder as trusted in the user's settings.
    """
    server = configuration.mcp_entry(required=True) | {"enabled_tools": RUN_TOOLS}  # it lists them without a thread
    config: dict[str, Any] = {f"mcp_servers.{MCP_NAME}": server}
    options = {"config": config, "model": session.permit.model or None}
    if session.permit.everything:
        return options | {"sandbox": "danger-full-access", "approvalPolicy": "never"}
    files = _SETTINGS[:-1]
    config[_ROOTS] = [*session.merged(_ROOTS, files), str(session.worktree), *map(str, _caches(session))]
    sandbox = None if _has_own_sandbox(session, files) else "workspace-write"
    return options | {"sandbox": sandbox, "approvalPolicy": "on-request"}


def _has_own_sandbox(session: Unattended, files: tuple[str, ...]) -> bool:
    is_unconfined = session.setting("sandbox_mode", files) == "danger-full-access"
    return is_unconfined or session.setting("default_permissions", files) not in (None, ":read-only")


def _caches(session: Unattended) -> list[Path]:
    """Return the folders without which package managers such as uv cannot even run a test."""
    home = home_of(session.env)
    folders = [Path(session.env.get("XDG_CACHE_HOME") or home / ".cache"), home / "Library/Caches", home / ".npm"]
    with contextlib.suppress(OSError):
        folders[0].mkdir(0o700, exist_ok=True)
    return [folder for folder in folders if folder.is_dir()]
