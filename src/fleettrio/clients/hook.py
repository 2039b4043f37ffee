"""Entry point of the hook program, `fleettrio.integrations.hook`.

`fleettrio setup` writes this module's name into harness settings. It must not change: Codex trusts a hook by a hash of
its command line.
"""

from fleettrio.integrations.hook import main

__all__ = ("main",)

if __name__ == "__main__":
    main()
