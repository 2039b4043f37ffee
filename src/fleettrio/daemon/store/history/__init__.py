"""The text of sent and received messages, as a searchable history.

- `texts` reads the rows of the `bus` table that hold a message's text.
- `index` builds the search index, and `search` uses it.
- `archive` is the asynchronous interface to both.
"""
