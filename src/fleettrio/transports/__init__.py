"""Transports, which deliver a message from the daemon to an agent on the same host.

- `base` defines the `Transport` protocol. `factory` builds an agent's transport, and `plugins` loads third-party
  ones.
- `terminal`, `tmux` and `herdr` type into a terminal, guided by the program descriptions in `harness`.
- `process` runs a command per message, and `stream` writes to a long-running `child_process`.
- `http`, `codex_queue` and `input_file` use the native interfaces of opencode, Codex and Qwen Code.
- `agent_state` and `nonces` track agents' activity and confirm deliveries.
- `text` sanitises and frames the text that agents see.
"""
