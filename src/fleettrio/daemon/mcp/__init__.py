"""The MCP server inside the daemon. Each client relayed by `fleettrio mcp` gets its own SDK server.

    shim ── lines ──► streams ──► the SDK's server ──► tools ──► the methods of the local socket

Tools only translate arguments and results; the socket methods do the work. Importing the SDK costs about a second and
tens of megabytes, so `endpoint` loads it on demand and only `server` and `streams` import it.
"""
