"""The record of everything that differs between harnesses, apart from their screens (`transports.harness`)."""

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import msgspec

from fleettrio.integrations.edits.conflicts import Conflict
from fleettrio.integrations.edits.plans import Plan
from fleettrio.integrations.harnesses.dialect import Dialect
from fleettrio.integrations.harnesses.launch import Launch
from fleettrio.integrations.harnesses.needs import Needs
from fleettrio.integrations.harnesses.programs import Style
from fleettrio.integrations.harnesses.reports import SessionFile
from fleettrio.integrations.harnesses.requirements import Requirements
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.integrations.harnesses.unattended import Unattended


class Integration(msgspec.Struct, frozen=True, kw_only=True):
    """How fleettrio works with one harness. No field has a default, so that none can be overlooked."""

    # Launch

    install: str
    """The command that installs the harness."""
    example: str
    """Arguments of the harness to show in `fleettrio NAME --help`."""
    utilities: frozenset[str]
    """The subcommands that start no session. They run unmodified and create no agent."""
    requirements: Requirements
    """Its supported versions, and the switches that turn its hooks off."""
    launch: Callable[[str, tuple[str, ...], Mapping[str, str]], Launch]
    """Plan a session from the executable and the user's arguments and environment. May raise `ConfigError`."""
    permit: Callable[[Launch, Unattended], Launch] | None
    """Add the permissions of an unattended session to a plan without user arguments. None if it never asks."""
    model_option: str | None
    """The option that selects the model of an unattended session. None if `permit` selects it."""
    needs: Needs | None
    """What it needs from the boundary of a run. None if it is not confined."""
    resume: Resume
    """How `relaunch` continues a conversation."""

    # Setup

    plan: Callable[[Mapping[str, str], Style], Plan] | None
    """Return the edits that `setup` makes, where the harness's variables point. None if it has no setup."""
    conflicts: Callable[[Path], Iterable[Conflict]] | None
    """Find the conflicts in the plan's folder. Raises `ConfigError` if a file cannot be read."""

    # Hooks

    dialect: Dialect
    session_file: SessionFile | None
    """How to read the session's state between hooks. None if the harness keeps no such file."""
    prefers_typing: bool
    """Whether the waiting hook delivers only while the screen is not recognised."""
    limits_wakes: bool
    """Whether the waiting hook can start only a few turns between two prompts that are submitted in the terminal."""

    # Delivery

    fallback_transport: str | None
    """The transport to use while the screen is not recognised. It may be a plugin, whose target is the session id."""
    transport_variables: tuple[str, ...]
    """The variables of the agent's environment that this transport needs."""

    # MCP tools

    tool_prefix: str
    """The prefix that the harness adds to the names of the tools."""
    result_budget: int
    """The size of all messages in one result, in bytes. It is below the harness's limit for tool output."""
    line_size: int
    """The minimum number of bytes that a line counts as, if the harness also limits lines; otherwise 0."""

    # Identifying callers

    marks: tuple[str, ...]
    """Variables that the harness sets for its children. They must be in `_util.environment.HARNESS_MARKS`."""
    hook_variables: tuple[str, ...]
    """Variables that its hooks send to the daemon. They must be in `integrations.hook.FORWARDED_VARIABLES`."""
    pid_variable: str | None
    """The one of `hook_variables` whose process id identifies the agent and its status file."""
    session_variable: str | None
    """The one of `marks` that holds the session id."""
    session_of_process: Callable[[int], str] | None
    """Return the session id of a running harness from its process id, or an empty string. May block."""
    is_shared_server: Callable[[list[str]], bool] | None
    """Return whether a command line is that of a server in which several sessions run."""
