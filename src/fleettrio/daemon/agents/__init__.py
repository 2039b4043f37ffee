"""The tasks that start, watch and steer this host's agents, and deliver messages to them."""
