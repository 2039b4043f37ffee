"""Commands that send, read, trace and cancel messages."""
