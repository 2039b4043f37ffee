"""The I/O around `fleettrio.daemon.routing`: broker sessions, and the loop that executes the relay's actions."""
