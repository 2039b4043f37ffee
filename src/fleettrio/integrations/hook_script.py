"""Run the hook as `python -I -S FILE`. Launchers name this file, so it must not move. Every event compiles it."""

import sys

if __name__ == "__main__":
    sys.path.append(__file__.rsplit("/", 3)[0])
    from fleettrio.integrations.hook import main

    main()
