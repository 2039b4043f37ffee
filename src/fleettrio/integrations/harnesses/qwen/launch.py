"""The command line and environment that start Qwen Code as an agent."""

import secrets
from collections.abc import Mapping

from fleettrio.config.paths import resolve_paths
from fleettrio.integrations.harnesses.launch import UUID, Launch, option_value
from fleettrio.integrations.harnesses.qwen import configuration
from fleettrio.integrations.harnesses.qwen.sessions import is_saved
from fleettrio.integrations.harnesses.requirements import Requirements, Setting
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.integrations.harnesses.unattended import Unattended

UTILITIES = frozenset(
    {"auth", "board", "channel", "extensions", "hooks", "mcp", "review", "sandbox", "serve", "sessions", "update"}
    | {"--list-extensions", "-l"}
)
RESUME = Resume(
    arguments=("--resume",),
    flags=frozenset({"--debug", "-d", "--experimental-lsp", "--screen-reader", "--sandbox", "-s", "--yolo", "-y"}),
    options=frozenset(
        {"--approval-mode", "--auth-type", "--max-session-turns", "--max-subagent-depth", "--model", "-m"}
        | {"--max-tool-calls", "--max-wall-time", "--openai-base-url", "--output-style", "--proxy", "--sandbox-image"}
    ),
    if_plain=frozenset({"--openai-base-url", "--proxy"}),
    lists=frozenset(
        {"--add-dir", "--allowed-mcp-server-names", "--allowed-tools", "--core-tools", "--disabled-slash-commands"}
        | {"--exclude-tools", "--extensions", "-e", "--fallback-model", "--include-directories"}
    ),
    selectors=frozenset(
        {"--continue", "-c", "--fork-session", "--prompt-interactive", "-i", "--resume", "-r", "--session-id"}
    ),
    variables=(
        "QWEN_HOME",
        "QWEN_RUNTIME_DIR",
        "QWEN_CODE_SYSTEM_SETTINGS_PATH",
        configuration.DEFAULTS_VARIABLE,
        "OPENAI_MODEL",
    ),
    files=("$QWEN_HOME/settings.json", "$HOME/.qwen/settings.json", ".qwen/settings.json"),
    is_saved=is_saved,
)
_SETTINGS = (
    "$QWEN_CODE_SYSTEM_DEFAULTS_PATH|/etc/qwen-code/system-defaults.json",
    "$QWEN_HOME/settings.json|$HOME/.qwen/settings.json",
    ".qwen/settings.json",
    "$QWEN_CODE_SYSTEM_SETTINGS_PATH|/etc/qwen-code/settings.json",
)
REQUIREMENTS = Requirements(
    package="@qwen-code/qwen-code",
    version="0.24.4",
    options=("--bare", "--safe-mode"),
    variables=("QWEN_CODE_SIMPLE", "QWEN_CODE_SAFE_MODE"),
    settings=(Setting("disableAllHooks", True, _SETTINGS),),
)


def launch(_program: str, arguments: tuple[str, ...], env: Mapping[str, str]) -> Launch:
    session = option_value(arguments, ("--session-id", "--resume", "-r"))
    known = session if UUID.fullmatch(session) and "--fork-session" not in arguments else ""
    if not option_value(arguments, ("--input-file",)) and not configuration.names_input_file(env):
        file = resolve_paths(env).run_dir / f"input-{secrets.token_hex(8)}.jsonl"  # see `transports.input_file`
        arguments = (f"--input-file={file}", *arguments)
    return Launch(arguments, {configuration.DEFAULTS_VARIABLE: str(configuration.write_defaults(env))}, session=known)


def permit(plan: Launch, session: Unattended) -> Launch:
    if session.permit.everything:
        return plan.adding("--yolo")
    if session.setting("tools.approvalMode", _SETTINGS) in ("plan", "default"):
        return plan.adding("--approval-mode=auto-edit", *session.add_dir)
    return plan.adding(*session.add_dir)
