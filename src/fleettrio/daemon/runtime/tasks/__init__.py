"""The long-running tasks of the daemon: consuming, publishing, delivery to agents, timers and notifications."""
