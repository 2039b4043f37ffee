"""Commands that configure, run and diagnose a host and its broker."""
