"""Prometheus metrics: collection from the daemon's state, the text format and the HTTP endpoint."""
