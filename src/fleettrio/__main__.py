"""The entry point of `fleettrio` and `python -m fleettrio`.

`mcp`, `hook`, `--help` and the common forms of the commands in `cli.quick` must start quickly, so they are dispatched
before the rest of the CLI is imported. So is `remote`, which must stay small.
"""

import sys


def main() -> None:
    """Run the requested command and exit with its code. Ctrl-C during start-up exits silently with 130."""
    try:
        _run()
    except KeyboardInterrupt:
        sys.exit(130)
    except OSError as problem:
        from fleettrio.cli.main import report_os_error

        sys.exit(report_os_error(problem))


def _run() -> None:
    if sys.argv[1:2] == ["mcp"] and sys.stdout is not None:
        from fleettrio.integrations.mcp_shim import main as serve

        code = serve(sys.argv[2:])
        sys.stdout.flush()
        sys.exit(code)
    if sys.argv[1:2] == ["hook"]:
        from fleettrio.integrations.hook import main as hook

        del sys.argv[1]
        hook()
    if sys.argv[1:2] == ["remote"]:
        from fleettrio._util.lazy_imports import lazy_imports_in

        with lazy_imports_in("fleettrio", "trio", "attr", "nacl"):
            from fleettrio.ssh.remote import main as remote

            sys.exit(remote(sys.argv[2:]))
    if sys.argv[1:2] in (["send"], ["reply"], ["inbox"], ["list"], ["status"], ["show"], ["peek"], []):
        from fleettrio.cli.quick import exit_if_handled

        exit_if_handled("".join(sys.argv[1:2]), sys.argv[2:])
    if sys.argv[1:] in (["--help"], ["-h"], ["help"]):
        from fleettrio.cli.usage import print_help

        print_help()
        return
    import atexit
    import gc

    # Imports create many objects and little garbage. Scanning them, now and at exit, takes a fifth of a command's time.
    gc.set_threshold(50_000)
    atexit.register(gc.freeze)
    from fleettrio.cli.main import main as run

    run()


if __name__ == "__main__":
    main()
