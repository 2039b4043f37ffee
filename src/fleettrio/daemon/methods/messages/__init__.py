"""Socket methods for sending, receiving, inspecting and tracing messages."""
