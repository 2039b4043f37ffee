"""The commands that start, review and stop runs."""
