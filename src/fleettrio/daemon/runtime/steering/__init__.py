"""Seeing agents, interrupting their turns and deciding their permission requests."""
