"""Socket methods for operating a host: status, diagnostics, pausing, dead letters and notifications."""
