"""Read-only access to git worktrees, used to detect messages that were written against outdated code.

`repository` takes and compares worktree snapshots. `files` reads worktree files whose paths are untrusted.
`command` runs git, `head` reads HEAD without it, `tracked` caches which files it tracks,
and `roots` caches the root commits that identify repositories.
"""
