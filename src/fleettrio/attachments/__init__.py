"""The part of attachments that runs in the caller's process, with the caller's permissions.

The CLI, the Python clients and the MCP proxy share it. The daemon never opens a path that a caller names.
"""
