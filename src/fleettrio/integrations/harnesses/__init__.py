"""The configuration that each harness needs: hooks, the MCP server and permissions for its tools.

`fleettrio claude|codex|opencode` passes it to a single process and writes no files; `fleettrio setup` installs it
permanently. Both use identical command lines, so a harness configured both ways runs each hook only once.
"""

from __future__ import annotations
