"""Find out whether the check can fail, and whether a task has weakened it."""
