"""The JSON-RPC server on the local Unix socket: connections, permissions, sessions and leases."""
