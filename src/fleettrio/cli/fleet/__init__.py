"""Commands that create a fleet and change its hosts and regions."""
