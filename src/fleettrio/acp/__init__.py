"""The adapter between the daemon and a program that speaks version 1 of the Agent Client Protocol (ACP).

It is a process of its own, so that the program and its open permission requests survive a daemon restart. It speaks
ACP to its child, and the lines that `transports.acp` describes to the daemon. The official SDK needs asyncio, so
only the tests use it.

A run starts an adapter for each task. So Trio is imported only once the child is starting, and a driver does not import
what only ACP needs. Nothing may load after the start, when an upgrade may have replaced it.
"""
