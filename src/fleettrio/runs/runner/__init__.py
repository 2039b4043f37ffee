"""The process that works through a run's tasks. `main` is the entry point."""
