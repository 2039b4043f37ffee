"""The disk I/O of file transfers."""
