"""The words in which `fleettrio review` and the dashboard describe a run, without I/O."""
