"""Integration with Claude Code, Codex and opencode: the hook program, the MCP proxy, launch arguments and setup."""
