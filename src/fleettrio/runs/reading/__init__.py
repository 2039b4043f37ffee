"""Read a file of tasks. This package knows nothing of git, hosts or stored runs."""
