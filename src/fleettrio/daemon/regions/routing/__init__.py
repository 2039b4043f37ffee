"""The relay between regions, as a state machine without I/O. Start at `relay`."""
