"""Message look-up, and conversion of stored rows to the views and status text that clients show."""
