"""The runs that a host stores, and what its daemon and its commands do with them."""
