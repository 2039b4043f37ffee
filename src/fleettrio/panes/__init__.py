"""Low-level drivers for terminal multiplexers and the processes that run in them.

`tmux`, `tmux_server` and `herdr` talk to the multiplexers, and `terminal` defines the types they share. `foreground`
and `processes` inspect and end their programs. Message delivery is built on top of these in `fleettrio.transports`.
"""
