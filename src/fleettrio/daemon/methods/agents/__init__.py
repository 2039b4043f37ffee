"""Socket methods for attaching, spawning, stopping and cleaning up after agents, and for work claims."""
