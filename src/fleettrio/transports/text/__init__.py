"""The text that agents are shown.

`sanitise` makes untrusted text safe to display, `frame` adds a header and footer to a message body, and `digest` builds
the summary shown at the start of a session.
"""
