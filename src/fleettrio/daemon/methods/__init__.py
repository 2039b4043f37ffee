"""The handlers of the socket methods, by feature. `daemon.app` assembles them."""
