"""The demo's entry point: parse the options, run the stories and print the result."""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

from fleettrio.demo.lead import Lead
from fleettrio.demo.narrate import Narrator
from fleettrio.demo.stage import Stage
from fleettrio.demo.stories import STORIES, Story
from fleettrio.errors import STOPPED, FleetTrioError
from fleettrio.testing.stopping import stopped_by_signals

__all__ = ("new_folder", "run_demo")

MAX_TMPDIR_BYTES = 50
"""The longest usable temporary directory path.

The demo's subdirectories and socket names take up the rest of the 100 bytes that every system allows for a socket path.
"""


def run_demo(arguments: list[str]) -> int:
    """Run every story and return the exit code: 0 if all passed, 1 if any failed, or 130 if interrupted.

    Invalid options exit with 2. On return, all child processes have stopped and the demo's directory has been removed,
    unless `--keep` was given.
    """
    options = _parser().parse_args(arguments)
    narrator = Narrator()
    started = time.monotonic()
    folder = new_folder()
    try:
        with stopped_by_signals():
            passed = _run(folder, narrator, with_beta=not options.without_beta)
    except KeyboardInterrupt:
        narrator.plain("interrupted; all demo processes have stopped")
        return STOPPED
    except FleetTrioError as error:
        narrator.failed(f"could not set up the demo: {error}" + (f"\nhint: {error.hint}" if error.hint else ""))
        passed = 0
    finally:
        if options.keep:
            narrator.plain(f"demo files kept in {folder}")
        else:
            shutil.rmtree(folder, ignore_errors=True)
    narrator.plain(f"\ntook {time.monotonic() - started:.0f} s")
    narrator.plain(f"demo: {passed} of {len(STORIES)} stories passed")
    return 0 if passed == len(STORIES) else 1


def new_folder() -> Path:
    """Create a temporary directory, under /tmp if the default location would make socket paths too long."""
    default = tempfile.gettempdir()
    parent = default if len(os.fsencode(default)) <= MAX_TMPDIR_BYTES else "/tmp"  # noqa: S108 - mkdtemp picks a random name
    return Path(tempfile.mkdtemp(prefix="ft-demo-", dir=parent))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="fleettrio demo", description="Run a demo fleet on this machine.")
    parser.add_argument("--keep", action="store_true", help="keep the directory with host state, logs and broker data")
    parser.add_argument("--without-beta", action="store_true", help="leave beta offline, so that some stories fail")
    return parser


def _run(folder: Path, narrator: Narrator, *, with_beta: bool) -> int:
    """Run the stories and return how many passed."""
    narrator.title(f"Starting a fleet of two hosts, alpha and beta, in {folder}")
    with Stage(folder, narrator, with_beta=with_beta) as stage:
        lead = Lead(stage)
        passed = sum(_run_story(number, story, lead) for number, story in enumerate(STORIES, 1))
        narrator.title("Stopping the agents, daemons and broker")
    return passed


def _run_story(number: int, story: Story, lead: Lead) -> bool:
    narrator = lead.stage.narrator
    narrator.title(f"{number}/{len(STORIES)}  {story.__doc__}")
    started = time.monotonic()
    try:
        lead.stage.restore()
        lead.prompt(f"Demonstrate this: {story.__doc__}")
        story(lead)
    except FleetTrioError as error:
        narrator.failed(str(error) + (f"\nhint: {error.hint}" if error.hint else ""))
        return False
    narrator.passed(f"story {number} passed ({time.monotonic() - started:.1f} s)")
    return True


if __name__ == "__main__":
    sys.exit(run_demo(sys.argv[1:]))
