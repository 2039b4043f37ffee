"""Fake agents that accept messages and log exactly what they receive.

- `composer` is an input box in a terminal, and `lines` is a plain line reader.
- `harness` imitates Claude Code or Codex, with `agent`, `background`, `failures`, `hooks`, `records` and `screens`.
- `headless` imitates those two without a terminal, as a run drives them.
- `acp` speaks the Agent Client Protocol.
- `model` is a scripted model for `harness` and `acp`.
- `talker` exchanges JSON lines over standard input and output.
- `room` runs the terminal programs in a private tmux server.
"""
