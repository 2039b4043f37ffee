"""Read JSON, CSV and YAML as records, and find the title, state, order and parent of each."""
