"""The files that rebuild a host on another machine. A backup carries them next to the store (`daemon.store.backup`)."""
