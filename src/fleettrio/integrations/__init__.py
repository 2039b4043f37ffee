"""Integration with coding agents: the hook program, the MCP proxy, launch arguments and setup."""
