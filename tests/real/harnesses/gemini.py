"""Gemini CLI, which is supported only through ACP."""

from tests.real.harnesses import Facts

SETTINGS = {
    "security": {"auth": {"selectedType": "gemini-api-key"}},
    "privacy": {"usageStatisticsEnabled": False},
    "general": {"enableAutoUpdate": False},
}

FACTS = Facts(
    env=lambda url: {
        "GEMINI_API_KEY": "dummy",
        "GOOGLE_GEMINI_BASE_URL": url,
        "GEMINI_MODEL": "gemini-2.5-pro",
        "GEMINI_CLI_TRUST_WORKSPACE": "true",
    },
    files=lambda _url, _work: {".gemini/settings.json": SETTINGS},
    shell_call=lambda command: ("run_shell_command", {"command": command, "description": "test"}),
    tool_prefix="mcp_fleet_",
    modes=(),
)
