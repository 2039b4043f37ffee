"""A run's own repository and checkouts. `repository` is the entry point. This package reads no run's records."""
