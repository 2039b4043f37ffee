"""Run the daemon, the managed broker and the bridge courier under the user's service manager."""
