"""The *boundary* of a run: what its clients, set-up and checks can reach. It names what is open, and closes the rest.

It guards against careless and misled agents, not against an attacker. `rules` has the object that the others read.
"""
