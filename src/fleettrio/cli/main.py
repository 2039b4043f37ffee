"""The `fleettrio` entry point: the command table and error handling.

Command modules are imported on demand, so that each command loads only what it needs.

Exit codes: 0 success, 2 usage error, 3 failed, 4 expired, 5 unknown outcome, 6 still waiting, 7 no daemon, 8 no broker,
130 interrupted. A broken output pipe exits silently with 3.
"""

import contextlib
import importlib
import os
import sys
from collections.abc import Mapping, Sequence
from types import MappingProxyType

import click

from fleettrio import __version__
from fleettrio._util.locations import SOCKET_VARIABLE
from fleettrio.cli.common.arguments import ENCODING_HINT, takes_body
from fleettrio.cli.common.group import Group
from fleettrio.cli.common.limits import check_limits
from fleettrio.cli.common.output import print_error, set_reader
from fleettrio.cli.common.paths import DirectoryDeleted, working_directory
from fleettrio.cli.common.streams import flush_or_drop, prepare_streams
from fleettrio.client.errors import CallFailed
from fleettrio.errors import FAILED, STOPPED, USAGE, FleetTrioError, first_of

_PACKAGE = "fleettrio"
COMMANDS = {
    "cli.agents.acp": ("acp",),
    "cli.agents.attach": ("attach", "detach", "token"),
    "cli.agents.roster": ("list", "ping"),
    "cli.admin.broker": ("broker",),
    "cli.messages.ask": ("ask", "answer"),
    "cli.agents.claims": ("claim", "release"),
    "cli.admin.config": ("config",),
    "cli.admin.dashboard": ("dashboard",),
    "cli.admin.dlq": ("dlq",),
    "cli.fleet.regions": ("regions",),
    "cli.fleet.init": ("init",),
    "cli.fleet.host": ("host",),
    "cli.fleet.invite": ("invite",),
    "cli.fleet.join": ("join",),
    "cli.ssh.commands": ("connect", "disconnect"),
    "cli.admin.status": ("status",),
    "cli.admin.logs": ("logs",),
    "cli.admin.metrics": ("metrics",),
    "cli.admin.doctor": ("doctor",),
    "cli.admin.store": ("backup", "restore"),
    "cli.admin.daemon": ("up", "down", "restart", "demo"),
    "cli.admin.service": ("service",),
    "bench.command": ("bench",),
    "cli.agents.mcp": ("mcp",),
    "cli.admin.setup": ("setup",),
    "cli.admin.uninstall": ("uninstall",),
    "cli.agents.relaunch": ("relaunch",),
    "cli.agents.spawn": ("spawn",),
    "cli.runs.run": ("run",),
    "cli.runs.review": ("review",),
    "cli.agents.fetch": ("fetch",),
    "cli.stop": ("stop", "prune"),
    "cli.messages.inbox": ("inbox", "show", "cancel"),
    "cli.messages.erase": ("erase",),
    "cli.messages.files": ("files",),
    "cli.messages.trace": ("trace",),
    "cli.messages.history": ("history",),
    "cli.agents.pause": ("pause", "resume"),
    "cli.agents.steering": ("peek", "interrupt", "approve", "deny"),
    "cli.admin.notify": ("notify",),
    "cli.messages.send": ("send", "reply"),
    "cli.messages.batch": ("wait",),
    "cli.messages.broadcast": ("broadcast",),
}
"""Maps each module to the commands that it defines. Each registered harness has a command too."""
_ATTRIBUTES = {"list": "list_agents"}
"""Function names that differ from their command's name."""


class _LazyGroup(Group):
    """A group that imports each command on first use."""

    synonyms = MappingProxyType(
        {
            "start": "up",
            "agents": "list",
            "ps": "list",
            "read": "inbox",
            "kill": "stop",
            "rm": "stop",
            "add": "connect",
            "version": "--version",
        }
    )

    def sections(self, ctx: click.Context) -> Mapping[str, Sequence[str]]:
        from fleettrio.cli.usage import HELP_SECTIONS

        return {heading: names.split() for heading, names in HELP_SECTIONS.items()}

    def get_help(self, ctx: click.Context) -> str:
        from fleettrio.cli.usage import help_text

        return help_text().rstrip("\n")

    def list_commands(self, ctx: click.Context) -> list[str]:
        from fleettrio.integrations.harnesses import HARNESSES

        return sorted(name for names in (*COMMANDS.values(), HARNESSES) for name in names)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name, command, rest = super().resolve_command(ctx, args)
        is_help = ctx.resilient_parsing or args[1:] in (["--help"], ["-h"])
        if name and os.environ.get(SOCKET_VARIABLE) and not is_help:
            from fleettrio.cli.common.token_socket import check_available

            check_available(name)
        return name, command, rest

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        for module, names in COMMANDS.items():
            if cmd_name in names:
                command = getattr(importlib.import_module(f"{_PACKAGE}.{module}"), _ATTRIBUTES.get(cmd_name, cmd_name))
                assert isinstance(command, click.Command)
                return command
        if cmd_name not in self.list_commands(ctx):
            return None
        from fleettrio.cli.agents.start import launch_command

        return launch_command(cmd_name)


@click.group(
    cls=_LazyGroup,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 80},
)
@click.option("--commands", is_flag=True, help="List every command with its summary, and exit.")
@click.option("--skill", is_flag=True, help="Print the instructions for your own agent, and exit.")
@click.version_option(__version__, prog_name="fleettrio", message="%(prog)s %(version)s")
@click.pass_context
def cli(ctx: click.Context, commands: bool, skill: bool) -> int | None:
    """Hand a plan to AI coding agents, and merge one branch that passes your check."""
    if skill:
        from fleettrio.integrations.skill import SKILL

        click.echo(SKILL.read_text("utf-8"), nl=False)
        ctx.exit()
    if commands:
        cli.format_commands(ctx, formatter := ctx.make_formatter())
        click.echo(formatter.getvalue(), nl=False)
        ctx.exit()
    if ctx.invoked_subcommand is not None:
        return None
    from fleettrio.cli.common.connect import connect
    from fleettrio.cli.common.fleet_view import show_fleet

    return show_fleet(connect)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run one command and exit with its code."""
    sys.exit(run(sys.argv[1:] if arguments is None else list(arguments)))


def run(arguments: list[str], group: click.Command = cli, program: str = "fleettrio") -> int:
    """Run one command and return its exit code. Print expected errors as `error:` and `hint:` lines."""
    prepare_streams()
    try:
        code = group.main(args=arguments, prog_name=program, standalone_mode=False)
        sys.stdout.flush()
    except click.exceptions.Abort:
        print("stopped", file=sys.stderr)
        return STOPPED
    except click.exceptions.NoArgsIsHelpError as problem:
        # A group without a subcommand: the message is its help text, so omit the `error:` prefix.
        print(problem.format_message(), file=sys.stderr)
        return USAGE
    except click.UsageError as problem:
        message = " ".join(problem.format_message().split())  # click puts each choice on its own line
        return _fail(message, _usage_hint(problem, problem.ctx or _context_of(group, program, arguments)), USAGE)
    except click.ClickException as problem:
        return _fail(problem.format_message(), "", USAGE)
    except FleetTrioError as problem:
        return _fail(str(problem), _error_hint(problem), problem.exit_code)
    except SystemExit as problem:  # click exits with 0 after shell completion, and with 1 for a broken pipe
        return report_os_error(BrokenPipeError()) if problem.code else 0
    except UnicodeError as problem:  # the text is not shown, because it may be a password
        encoding = getattr(problem, "encoding", "text")
        message = f"an argument, a variable, a directory name or the input is not valid {encoding}"
        return _fail(message, ENCODING_HINT, USAGE)
    except (OSError, ExceptionGroup) as problem:
        if not isinstance(cause := first_of(problem), OSError):
            raise
        return report_os_error(cause)
    finally:
        set_reader(is_operator=True)  # a program may run further commands as another caller
    return code if isinstance(code, int) else 0


def report_error(command: str, arguments: list[str], problem: BaseException) -> int:
    """Handle an exception from `cli.quick` exactly as if click had run `command`, and return the exit code."""

    @click.command()
    def fail() -> None:
        if command and isinstance(problem, CallFailed) and problem.reason == "bad-request":
            check_limits(_parsed(command, arguments))  # `cli.quick` has left that to the daemon
        raise problem

    return run([], fail, f"fleettrio {command}")


def _parsed(command: str, arguments: list[str]) -> click.Context:
    root = click.Context(cli, info_name="fleettrio")
    _, parser, rest = cli.resolve_command(root, [command, *arguments])
    assert parser is not None
    return parser.make_context(command, rest, root)


def _error_hint(problem: FleetTrioError) -> str:
    if not isinstance(problem, CallFailed):
        return problem.hint
    from fleettrio.cli.common.outdated import hint_for

    return hint_for(problem)


def _context_of(group: click.Command, program: str, arguments: list[str]) -> click.Context:
    """Return a context for the command that `arguments` name. Click reports a missing value without one."""
    ctx = click.Context(group, info_name=program, **group.context_settings)
    for word in arguments:
        if not isinstance(ctx.command, click.Group) or not (command := ctx.command.get_command(ctx, word)):
            break
        ctx = click.Context(command, ctx, word)
    return ctx


def _usage_hint(problem: click.UsageError, ctx: click.Context) -> str:
    hint, command = f"{ctx.command_path} --help", ctx.command
    if isinstance(problem, click.NoSuchOption) and isinstance(command, click.Group):
        return f"{hint}; a command's options go after its name"
    if isinstance(problem, click.NoSuchOption) and problem.option_name.startswith("--attach") and takes_body(command):
        return "to attach files, use `fleettrio send NAME... --attach FILE` or `fleettrio reply ID --attach FILE`"
    if isinstance(problem, click.NoSuchOption) or (isinstance(problem, click.BadOptionUsage) and problem.ctx):
        if takes_body(command):
            return f"{hint}; to send text that starts with a dash, put -- before it"
        if any(param.type is click.UNPROCESSED for param in command.params):
            is_own = any(param.name == "arguments" for param in command.params)
            return f"{hint}; put -- before " + (f"the arguments for {command.name} itself" if is_own else "the command")
    return hint


def report_os_error(problem: OSError) -> int:
    """Print an operating system error that no command handled, and return the exit code."""
    reason = problem.strerror or str(problem) or type(problem).__name__
    subject = problem.filename2 or problem.filename
    if not flush_or_drop(sys.stdout):
        subject = subject or "cannot write output"
    if isinstance(problem, BrokenPipeError):
        flush_or_drop(sys.stderr)
        return FAILED
    if isinstance(problem, FileNotFoundError) and not os.path.isabs(str(subject)) and not working_directory():
        return _fail(str(deleted := DirectoryDeleted()), deleted.hint, FAILED)
    hint = "check the path, its permissions and the free space, then run the command again"
    return _fail(f"{subject}: {reason}" if subject else reason, hint, FAILED)


def _fail(message: str, hint: str, code: int) -> int:
    flush_or_drop(sys.stdout)
    with contextlib.suppress(OSError):
        print_error(message, hint)
    flush_or_drop(sys.stderr)
    return code
