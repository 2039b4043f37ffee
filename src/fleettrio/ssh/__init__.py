"""Reach another machine through ssh: install fleettrio there, and carry its connections to the fleet's broker."""
