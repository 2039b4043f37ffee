"""The store's background work: indexing, retention and erasure."""
