"""Commands that configure, run and diagnose a host, its fleet and its broker."""
