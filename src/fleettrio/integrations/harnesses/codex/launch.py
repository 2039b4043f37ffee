"""The command line that starts Codex as an agent."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fleettrio.boundary.scratch import scratch_of
from fleettrio.errors import ConfigError
from fleettrio.integrations.edits.plans import home_of
from fleettrio.integrations.edits.toml_edit import toml
from fleettrio.integrations.harnesses.codex import configuration
from fleettrio.integrations.harnesses.launch import UUID, Launch
from fleettrio.integrations.harnesses.programs import MCP_NAME, RUN_TOOLS
from fleettrio.integrations.harnesses.requirements import Requirements, Setting
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.integrations.harnesses.unattended import Unattended, enforced_sandbox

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
NO_SANDBOX, _APPROVALS = "danger-full-access", "on-request"
"""Its own sandbox cannot start inside the boundary. With the policy `never`, it would reject `rm -f`."""
_POLICY = "/etc/codex/requirements.toml"
_SETTINGS = ("/etc/codex/config.toml", "$CODEX_HOME/config.toml|$HOME/.codex/config.toml", ".codex/config.toml")
REQUIREMENTS = Requirements(
    package="@openai/codex",
    version="0.171.0",
    options=("--disable hooks", r"(-c|--config) features\.hooks\s*=\s*false"),
    settings=(
        Setting("features.hooks", False, _SETTINGS),
        Setting("allow_managed_hooks_only", True, (_POLICY,)),
    ),
    only_warns=True,
)


def launch(_program: str, arguments: tuple[str, ...], _env: Mapping[str, str]) -> Launch:
    first = arguments[0] if arguments else ""
    # Without --no-daemon, a shared server starts the hooks and tools, with the identity of its first session.
    is_headless = first in ("exec", "e", "review")
    no_daemon = () if is_headless else ("--no-daemon",)
    overrides = [arg for value in configuration.overrides(required=True) for arg in ("-c", value)]
    is_resumed = first == "resume" and len(arguments) > 1 and UUID.fullmatch(arguments[1])
    return Launch((*no_daemon, *overrides, *arguments), session=arguments[1] if is_resumed else "")


def permit(plan: Launch, session: Unattended) -> Launch:
    sandbox = sandbox_for(session, session.setting("allowed_sandbox_modes", (_POLICY,)))
    quiet = ("-c", "check_for_update_on_startup=false")  # its notice is a dialog
    variables = [word for key, value in _variables(session).items() for word in ("-c", f"{key}={toml(value)}")]
    return plan.adding(*quiet, *variables, f"--sandbox={sandbox}", f"--ask-for-approval={_APPROVALS}")


def sandbox_for(session: Unattended, allowed: object) -> str:
    """Return the mode to ask for, of those that a company's policy has `allowed`. Raises `ConfigError`."""
    if not isinstance(allowed, list) or NO_SANDBOX in allowed:
        return NO_SANDBOX
    if "workspace-write" not in allowed:
        raise ConfigError(["Codex may not edit files (allowed_sandbox_modes in its requirements); use another client"])
    if not session.permit.everything:
        raise ConfigError([enforced_sandbox("Codex", "allowed_sandbox_modes in its requirements")])
    return "workspace-write"


def thread_options(session: Unattended, sandbox: str) -> dict[str, Any]:
    """Return the same for a thread of `app-server`, which ignores the settings of a project that is not trusted.

    They have no `cwd`, because Codex would save that folder as trusted in the user's settings.
    """
    server = configuration.mcp_entry(required=True) | {"enabled_tools": RUN_TOOLS}  # it lists them without a thread
    config = {f"mcp_servers.{MCP_NAME}": server, **_variables(session)}
    return {"config": config, "model": session.permit.model or None, "sandbox": sandbox, "approvalPolicy": _APPROVALS}


def _variables(session: Unattended) -> dict[str, str]:
    """Keep its commands from its user's tmux server, even if the settings let them inherit only a few variables."""
    if session.permit.everything:
        return {}
    return {"shell_environment_policy.set.TMUX_TMPDIR": scratch_of(session.worktree)}


def providers(session: Unattended) -> list[str]:
    return [str(session.setting("model_provider", _SETTINGS[:-1]))]
