"""The daemon. `main` assembles it, and the other packages do the I/O around `fleettrio.core`."""
