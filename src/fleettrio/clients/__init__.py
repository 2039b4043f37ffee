"""Import paths from release 0.1.0. New code should use `fleettrio.client` and `fleettrio.integrations`."""
