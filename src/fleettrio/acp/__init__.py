"""The adapter between the daemon and a program that speaks version 1 of the Agent Client Protocol (ACP).

It is a process of its own, so that the program and its open permission requests survive a daemon restart. It speaks
ACP to its child, and the lines that `transports.acp` describes to the daemon.
"""
