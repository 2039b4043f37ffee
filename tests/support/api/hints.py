"""Recognise hints that name a command which is also an MCP tool."""

import re

HAVE_A_TOOL = re.compile(
    r"fleettrio (?:send|reply|ask|answer|list|trace|show|inbox|stop|spawn|claim|release|broadcast)\b"
)
