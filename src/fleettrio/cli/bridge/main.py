"""The command table of `fleettrio-bridge`. Command modules are imported on demand."""

import importlib
import sys
from collections.abc import Mapping, Sequence

import click

from fleettrio import __version__
from fleettrio.cli.common.group import Group
from fleettrio.cli.main import run as run_program
from fleettrio.errors import FleetTrioError

COMMANDS = {
    "Setup": {"init": "init", "identity": "init", "trust": "trust", "status": "status"},
    "Plain AMQ messages": {"send": "messages", "drain": "messages"},
    "Files": {"export": "carry", "apply-file": "carry"},
    "Courier": {"push": "courier", "poll": "courier", "run": "courier", "rendezvous": "rendezvous", "purge": "purge"},
}
"""The headings of `--help`, each with its commands and the modules that define them."""
_MODULES = {name: module for section in COMMANDS.values() for name, module in section.items()}


class _BridgeGroup(Group):
    def sections(self, ctx: click.Context) -> Mapping[str, Sequence[str]]:
        return {heading: list(section) for heading, section in COMMANDS.items()}

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted(_MODULES)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _MODULES:
            return None
        module = importlib.import_module(f"{__package__}.{_MODULES[cmd_name]}")
        command: click.Command = getattr(module, cmd_name.replace("-", "_"))
        return command

    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            raise
        except OSError as error:
            sys.stdout.flush()  # if the output is what failed, this raises again and is reported as such
            raise FleetTrioError(
                f"{error.filename2 or error.filename or ctx.invoked_subcommand}: {error.strerror or error}",
                hint="check the path, its permissions and the free space, then run the command again",
            ) from None


@click.group(
    cls=_BridgeGroup,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 80},
    epilog="\b\nExamples:\n  fleettrio-bridge init\n  fleettrio-bridge export far --out /media/stick\n\n"
    "Run `fleettrio-bridge COMMAND --help` for details of a command.",
)
@click.version_option(__version__, prog_name="fleettrio-bridge", message="%(prog)s %(version)s")
def cli() -> None:
    """Move signed messages between hosts that share no broker, as files or through an HTTPS rendezvous."""


def run(arguments: list[str]) -> int:
    """Run one command and return its exit code."""
    return run_program(arguments, cli, "fleettrio-bridge")
