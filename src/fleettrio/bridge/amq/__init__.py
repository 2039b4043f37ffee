"""The on-disk formats of AMQ (agent-message-queue), through which the daemon and `fleettrio-bridge` communicate.

The two programs share a folder, the *bridge root*, and nothing else. Every function here blocks.
"""
