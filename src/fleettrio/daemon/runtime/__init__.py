"""The executor, which feeds events to the core and carries out its actions, and the tasks that serve it."""
