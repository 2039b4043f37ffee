"""The kinds of background work that a harness reports."""

SUBAGENT, COMMAND = "subagent", "command"
