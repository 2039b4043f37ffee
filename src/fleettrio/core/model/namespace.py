"""The prefix of the names of a fleet's exchanges and queues.

It is empty, because each fleet has a virtual host of its own. Only the benchmark's daemons set it, before they import
`topology`, so that they can share a virtual host with a live fleet (`bench.isolation`).
"""

PREFIX = ""
