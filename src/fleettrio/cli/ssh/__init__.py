"""`fleettrio connect` and `disconnect`."""
