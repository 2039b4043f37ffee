"""Hook handling for harnesses, the programs that agents run in.

`claude`, `codex` and `opencode` parse each harness's hook input into the common types in `events`. `handler` applies
those events and returns queued messages as hook output.
"""
