"""The entry point of `fleettrio-bridge` and `python -m fleettrio.bridge`."""

import contextlib
import sys

from fleettrio._util.lazy_imports import lazy_imports_in
from fleettrio.errors import FAILED, STOPPED


def main() -> None:
    """Run the requested command and exit with its code. Ctrl-C during start-up exits silently with 130."""
    # Python sets a closed stream to None. Output is not discarded instead, because `drain` would lose messages.
    if not getattr(sys.stdout, "buffer", None):
        print("error: standard output is closed", file=sys.stderr)
        sys.exit(FAILED)
    try:
        # structlog imports Rich, and httpcore2 imports Trio, but the courier uses neither.
        with lazy_imports_in("rich", "trio") if sys.argv[1:2] == ["run"] else contextlib.nullcontext():
            from fleettrio.cli.bridge.main import run

            sys.exit(run(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(STOPPED)


if __name__ == "__main__":
    main()
