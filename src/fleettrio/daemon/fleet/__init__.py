"""This host's part in its fleet: broker sessions, publishing and consuming, fleet files, keys and ssh links."""
