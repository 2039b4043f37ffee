"""The processes that fleettrio sets up and keeps running on a host: the managed broker and user services."""
