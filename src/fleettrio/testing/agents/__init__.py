"""Fake agents that accept messages and log exactly what they receive.

- `composer` is an input box in a terminal, and `lines` is a plain line reader.
- `harness` imitates Claude Code or Codex, with `agent`, `background`, `failures`, `hooks`, `records` and `screens`.
- `acp` speaks the Agent Client Protocol.
- `model` is a scripted model for those two.
- `talker` exchanges JSON lines over standard input and output.
- `room` runs the terminal programs in a private tmux server.
"""
