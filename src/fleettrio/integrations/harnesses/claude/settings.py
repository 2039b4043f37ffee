"""The files in which Claude Code finds its settings, as `Unattended.setting` takes them."""

from fleettrio.integrations.harnesses.unattended import Unattended

OWN_SETTINGS = "$CLAUDE_CONFIG_DIR/settings.json|$HOME/.claude/settings.json"
GLOBAL_CONFIG = "$CLAUDE_CONFIG_DIR/.claude.json|$HOME/.claude.json"
PROJECT_SETTINGS = (".claude/settings.json", ".claude/settings.local.json")
PROVIDERS = ("CLAUDE_CODE_USE_BEDROCK", "CLAUDE_CODE_USE_VERTEX", "CLAUDE_CODE_USE_FOUNDRY")
HELPERS = (
    *("apiKeyHelper", "awsAuthRefresh", "awsCredentialExport", "gcpAuthRefresh", "otelHeadersHelper"),
    "proxyAuthHelper",
)
"""The settings whose commands it runs with its own rights, without the shell prefix."""
MANAGED = (
    *(
        f"{folder}/{name}"
        for folder in ("/etc/claude-code", "/Library/Application Support/ClaudeCode")
        for name in ("managed-settings.json", "managed-settings.d/*.json")
    ),
    "$CLAUDE_CONFIG_DIR/remote-settings.json|$HOME/.claude/remote-settings.json",
)
"""A company's settings. The last is the copy of those that its server has sent."""
SETTINGS = (OWN_SETTINGS, *PROJECT_SETTINGS, *MANAGED)


def variable(session: Unattended, name: str) -> str:
    """Return a variable that its user has set, in the settings or else the environment. A project's does not count."""
    value = session.without_project().setting(f"env.{name}", SETTINGS)
    return str(value or session.env.get(name, "")).strip()


def providers(session: Unattended) -> list[str]:
    """Return the variables by which its user selects a cloud provider."""
    return [name for name in PROVIDERS if variable(session, name).lower() in ("1", "true", "yes", "on")]
