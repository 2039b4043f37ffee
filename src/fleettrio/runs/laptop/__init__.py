"""The caller's side of a run: send it to a host, find it again, and fetch its results."""
