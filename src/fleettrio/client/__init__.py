"""The Python client for the daemon's local socket. See `connection.Client`."""
