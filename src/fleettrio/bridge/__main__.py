"""The entry point of `fleettrio-bridge` and `python -m fleettrio.bridge`."""

from __future__ import annotations

import sys

__all__ = ("main",)


def main() -> None:
    """Run the requested command and exit with its code. Ctrl-C during start-up exits silently with 130."""
    try:
        from fleettrio.bridge.cli.main import run

        sys.exit(run(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
