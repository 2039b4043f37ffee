"""Move a project's commits between hosts: to the agents of `spawn --from-here`, and back with `fetch`."""
