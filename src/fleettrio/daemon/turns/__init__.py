"""Report the ends of agents' turns to the core, whether a hook, a transcript or a program shows them."""
