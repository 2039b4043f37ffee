"""Starting and stopping spawned agents on this host.

`launcher` is the entry point. `ready` waits for a new agent to accept messages, `worktree` gives it a private git
worktree, and `herdr` runs it in the herdr multiplexer instead of tmux.
"""
