"""Keep the links of `fleettrio connect` open."""
