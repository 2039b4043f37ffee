"""The attached files that this host has sent and received. They are kept outside the database, and outside backups."""
