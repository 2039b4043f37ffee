"""Commands that start, attach, list, pause and stop agents, and manage their claims."""
