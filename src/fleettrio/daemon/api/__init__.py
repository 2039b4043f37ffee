"""The daemon's local API: a JSON-RPC socket, harness hooks and an MCP server.

`app` assembles the socket. `server` implements the protocol and `auth` identifies callers. The method handlers are in
`messages`, `agents`, `admin` and `hooks`; `views` formats their results, and `mcp` exposes them as tools.
"""
