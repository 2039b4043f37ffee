"""The I/O layer around the core: the action executor, broker sessions and their supervisor, and Trio tasks."""
