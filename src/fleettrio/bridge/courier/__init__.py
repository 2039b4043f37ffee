"""The courier: pushes spooled messages to a rendezvous, and polls it for envelopes to apply."""
