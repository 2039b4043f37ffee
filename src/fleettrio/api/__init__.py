"""An import path from release 0.1.0. New code should use `fleettrio.schema`."""
