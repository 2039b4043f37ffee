"""The I/O around `fleettrio.routing`: broker sessions, and the loop that executes the relay's actions."""
