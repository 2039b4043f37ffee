"""The daemon's socket path, for the benchmarks."""

from fleettrio.locations import socket_path

__all__ = ("socket_path",)
