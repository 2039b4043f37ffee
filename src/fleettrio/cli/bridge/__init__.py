"""The commands of `fleettrio-bridge`."""
