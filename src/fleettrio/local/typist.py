"""Compatibility re-export of `fleettrio.transports.terminal`."""

from fleettrio.transports.terminal import Terminal, Typist

__all__ = ("Terminal", "Typist")
