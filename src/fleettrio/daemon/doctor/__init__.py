"""The daemon's checks for `doctor` and `status`. `checks` collects them."""
