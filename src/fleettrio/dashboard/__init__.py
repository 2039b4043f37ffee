"""The web dashboard: a separate process that serves a page on loopback and is a client of the local socket."""
