"""The transfer of attachments between hosts.

The recipient's host drives it: it knows which chunks it lacks, and asks for them. The sender's host only saves it the
first request for small files. The core never holds a file, which `daemon.store.files` keeps.
"""
