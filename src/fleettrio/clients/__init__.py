"""The permanent module name of the hook program."""
