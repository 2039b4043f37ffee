"""A run's records, the states of its tasks and the prompts that they lead to, without I/O."""
