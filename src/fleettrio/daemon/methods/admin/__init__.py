"""Socket methods for operating a host: status, membership, keys, links, pausing, dead letters and notifications."""
