"""Compatibility re-export of `fleettrio.transports.terminal`."""

from fleettrio.transports.terminal import Terminal
from fleettrio.transports.terminal import TerminalTransport as Typist

__all__ = ("Terminal", "Typist")
