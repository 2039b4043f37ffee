"""The demo's entry point: parse the options, run the stories and print the result."""

import argparse
import contextlib
import functools
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from fleettrio.demo import bridge, join, regions
from fleettrio.demo.lead import Lead
from fleettrio.demo.narrate import Narrator
from fleettrio.demo.programs import ensure_programs
from fleettrio.demo.stage import Stage
from fleettrio.demo.stories import STORIES, Story
from fleettrio.demo.stories.tour import TOUR, print_next_steps
from fleettrio.errors import STOPPED, FleetTrioError
from fleettrio.testing.stopping import stopped_by_signals

MAX_TMPDIR_BYTES = 50
"""The longest usable temporary directory path.

The demo's subdirectories and socket names take up the rest of the 100 bytes that every system allows for a socket path.
"""


def run_demo(arguments: list[str]) -> int:
    """Run a scenario and return the exit code: 0 if all passed, 1 if any failed, or 130 if interrupted.

    Invalid options exit with 2. On return, all child processes have stopped and the demo's directory has been removed,
    unless `--keep` was given. Programs that had to be downloaded stay.
    """
    options = _parser().parse_args(arguments)
    narrator = Narrator()
    folder = new_folder()
    name = _FORMER_NAMES.get(options.scenario, options.scenario)
    scenario, titles = _SCENARIOS[name]
    passed = 0
    try:
        with stopped_by_signals():
            ensure_programs(_PROGRAMS[name], narrator)
        narrator.plain(f"Starting a fleet with the hosts alpha and beta in {folder}")
        with stopped_by_signals(), scenario(folder, narrator, not options.without_beta) as stories:
            for number, (title, story) in enumerate(zip(titles, stories, strict=True), 1):
                narrator.title(f"{number}/{len(titles)}  {title}")
                passed += _run_story(story, narrator)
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
    if name == "tour" and passed == len(titles):
        print_next_steps(narrator)
    narrator.plain(f"demo: {passed} of {len(titles)} stories passed")
    return 0 if passed == len(titles) else 1


def new_folder() -> Path:
    """Create a temporary directory, under /tmp if the default location would make socket paths too long."""
    default = tempfile.gettempdir()
    parent = default if len(os.fsencode(default)) <= MAX_TMPDIR_BYTES else "/tmp"  # noqa: S108 - mkdtemp picks a random name
    return Path(tempfile.mkdtemp(prefix="ft-demo-", dir=parent))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="fleettrio demo", description="Run a demo fleet on this machine.")
    parser.add_argument("--scenario", choices=[*_SCENARIOS, *_FORMER_NAMES], default="tour", help="the stories to run")
    parser.add_argument("--keep", action="store_true", help="keep the directory with host state, logs and broker data")
    parser.add_argument("--without-beta", action="store_true", help="leave beta offline, so that some stories fail")
    return parser


@contextlib.contextmanager
def _fleet_scenario(
    stories: Sequence[Story], folder: Path, narrator: Narrator, with_beta: bool
) -> Iterator[list[Callable[[], None]]]:
    """Start two hosts and a broker, and yield a function that runs each story."""

    def run(story: Story, lead: Lead) -> None:
        lead.stage.restore()
        lead.prompt(f"Demonstrate this: {story.__doc__}")
        story(lead)

    with Stage(folder, narrator, with_beta=with_beta) as stage:
        lead = Lead(stage)
        yield [functools.partial(run, story, lead) for story in stories]
        narrator.show("stopping the agents, daemons and broker")


_SetUp = Callable[[Path, Narrator, bool], contextlib.AbstractContextManager[list[Callable[[], None]]]]
_SCENARIOS: dict[str, tuple[_SetUp, list[str | None]]] = {
    "tour": (functools.partial(_fleet_scenario, TOUR), [story.__doc__ for story in TOUR]),
    "all": (functools.partial(_fleet_scenario, STORIES), [story.__doc__ for story in STORIES]),
    "bridge": (bridge.scenario, [story.__doc__ for story in bridge.STORIES]),
    "join": (join.scenario, [story.__doc__ for story in join.STORIES]),
    "regions": (regions.scenario, [story.__doc__ for story in regions.STORIES]),
}
"""The set-up and the story titles of each scenario."""
_FORMER_NAMES = {"fleet": "all"}
_PROGRAMS = {
    "tour": ("rabbitmq", "tmux"),
    "all": ("rabbitmq", "tmux"),
    "bridge": (),
    "join": ("rabbitmq",),
    "regions": ("rabbitmq",),
}


def _run_story(story: Callable[[], None], narrator: Narrator) -> bool:
    try:
        story()
    except FleetTrioError as error:
        narrator.failed(str(error) + (f"\nhint: {error.hint}" if error.hint else ""))
        return False
    return True


if __name__ == "__main__":
    sys.exit(run_demo(sys.argv[1:]))
