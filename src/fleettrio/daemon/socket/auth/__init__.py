"""Identification of local callers by process ancestry, terminal or token."""
