"""The daemon's part in runs: it supervises their runners, and serves their operators."""
