"""The relay between regions. `routing` is its state machine, and `service` does the I/O."""
