"""The configuration that each harness needs: hooks, the MCP server and permissions for its tools.

`fleettrio claude|codex|opencode` passes it to a single process and writes no files; `fleettrio setup` installs it
permanently. A harness that is configured both ways runs each hook twice, and the daemon ignores the duplicate.
"""

from __future__ import annotations
