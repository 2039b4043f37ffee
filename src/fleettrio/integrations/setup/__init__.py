"""`fleettrio setup`: reversible edits that install the hooks and the MCP server in the settings of a harness."""
