"""Code shared by commands: options, the daemon connection, output formatting and waiting for replies."""
