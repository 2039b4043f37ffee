"""The `activity` method: the progress of pools and batches, and recent traffic."""
