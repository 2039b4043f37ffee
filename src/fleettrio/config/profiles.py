"""Spawn profiles, which define the agents that may be started on this host.

A spawn request names a profile, never a command. Validation errors are reported as `profile.<name>.<key>`.
"""

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

from fleettrio.config.decoding import decode_section
from fleettrio.config.tilde import expand_command, expand_variable
from fleettrio.limits import DEFAULT_APPROVAL_S, MAX_APPROVAL_S
from fleettrio.wire.gids import OPERATOR_RULE, is_name, is_operator_address

PROFILES = "profile"
"""The name of the array of tables in `fleettrio.toml`."""
MOUNTS = "{mounts}"
"""The placeholder in `sandbox` that stands for bubblewrap's mount options (`config.sandbox`)."""
_LONG_RUNNING_CHECKS = ("quiet", "pattern", "port")
_ACP_KEYS = ("mode", "auth", "approver", "approval_s")
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_RESERVED_PREFIX = "FLEETTRIO_"
_Seconds = Annotated[float, msgspec.Meta(gt=0, le=3600)]


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    """`[[profile]]`: one kind of agent that may be spawned on this host. Paths must be absolute or start with `~`."""

    name: str = ""
    """The name that spawn requests use: up to 32 lower-case letters, digits and hyphens. Required."""
    command: tuple[str, ...] = ()
    """The program and its arguments, run without a shell. A leading `~` is expanded in each. Required."""
    cwd: str = ""
    """The working directory for requests that specify none. Defaults to the first of `roots`."""
    roots: tuple[str, ...] = ()
    """A requested working directory must be under one of these folders. Defaults to `cwd`; set at least one of the
    two."""
    env: dict[str, str] = {}
    """Additional environment variables. A leading `~` is expanded. Their names must not begin with `FLEETTRIO_`."""
    runtime: Literal["tmux", "process", "herdr", "acp"] = "tmux"
    """Where the agent runs. `tmux`: in a tmux pane. `process`: the command runs once per message, with the text on its
    standard input. `herdr`: in a workspace of the local herdr server, which must know the command by name. `acp`: in
    the background, as a program that speaks the Agent Client Protocol."""
    sandbox: tuple[str, ...] = ()
    """A wrapper that is prepended to `command`, such as `["bwrap", "--ro-bind", …]`. In it, `{cwd}` is the working
    directory, `{socket_dir}` is the folder of the daemon's socket, and the word `{mounts}` is the `bwrap` options that
    hide your files and expose only what the agent needs. Not available with herdr."""
    setup: str = ""
    """A shell command that prepares each worktree that `spawn` creates, such as `npm ci`. It runs before the agent
    starts, with `env` and in the `sandbox`, for up to 30 minutes. If it fails, so does the spawn."""
    harness: str = ""
    """The harness definition used to interpret the program's screen. Leave it empty if the program has none."""
    ready: Literal["hook", "quiet", "pattern", "port"] = "hook"
    """How to detect that the agent can accept messages. `hook`: a hook or the transport reports its state. `quiet`: its
    screen stops changing. `pattern`: its screen matches `pattern`. `port`: it listens on `port`."""
    quiet_s: _Seconds = 2.0
    """With `ready = "quiet"`: how long a non-empty screen must stay unchanged, in seconds."""
    pattern: str = ""
    """With `ready = "pattern"`: the regular expression to find in the lines of the screen."""
    port: Annotated[int, msgspec.Meta(ge=0, le=65_535)] = 0
    """With `ready = "port"`: the local TCP port to wait for."""
    limit_s: _Seconds = 60.0
    """The start-up timeout, in seconds. An agent that is not ready by then is stopped."""
    groups: tuple[str, ...] = ()
    """The groups that every agent of this profile joins."""
    max: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 8
    """The maximum number of agents of this profile at one time, including those that are still starting."""
    reply: Literal["auto", "nag", "manual"] = "auto"
    """What happens when the agent ends a turn without answering its task. `auto`: its final output is sent as the
    reply. `nag`: it is reminded once. `manual`: the task is only reported as unanswered."""
    fresh: bool = False
    """Start a new conversation for each task, as `send --fresh` does."""
    runs: bool = False
    """Allow `fleettrio run` to use this profile although `[clients] builtin_profiles` is off. A run's set-up and check
    are commands that its operator chooses."""
    role: str = "worker"
    """The role with which agents of this profile are announced to the fleet."""
    mode: str = ""
    """With `runtime = "acp"`: one of the program's modes, which decide when it asks for permission."""
    auth: str = ""
    """With `runtime = "acp"`: the authentication method to use if the program requires one."""
    approver: str = "human"
    """With `runtime = "acp"`: the operator who gets the agent's permission requests, `human` or `human@HOST`."""
    approval_s: Annotated[float, msgspec.Meta(gt=0, le=MAX_APPROVAL_S)] = DEFAULT_APPROVAL_S
    """With `runtime = "acp"`: a permission request is refused if it is not decided within this many seconds."""

    @property
    def transport(self) -> str:
        return "stream" if self.runtime == "acp" else self.runtime

    @property
    def argv(self) -> tuple[str, ...]:
        return (*self.sandbox, *self.command)


def read_profiles(entries: Sequence[Any], own_harnesses: Path, problems: list[str]) -> tuple[Profile, ...]:
    """Decode the `[[profile]]` tables in `entries`, and append every validation error to `problems`.

    `own_harnesses` is the folder of the user's harness definitions. It need not exist.
    """
    profiles: list[Profile] = []
    for index, entry in enumerate(entries):
        if not isinstance(entry, dict):
            problems.append(f"{PROFILES}: must be a list of tables, each starting with [[{PROFILES}]]")
            continue
        name = entry.get("name")
        is_named = isinstance(name, str) and is_name(name)
        key = f"{PROFILES}.{name}" if is_named else f"{PROFILES}[{index}]"
        if not is_named:
            problems.append(f"{key}.name: must be 1 to 32 lower-case letters, digits and hyphens")
        elif any(profile.name == name for profile in profiles):
            problems.append(f"{key}.name: two profiles have this name")
        count = len(problems)
        profile = decode_section(Profile, key, {k: v for k, v in entry.items() if k != "name" or is_named}, problems)
        if len(problems) == count:
            problems.extend(f"{key}.{problem}" for problem in _validate(profile, own_harnesses))
        profiles.append(_expanded(profile))
    return tuple(profiles)


def _validate(profile: Profile, own_harnesses: Path) -> list[str]:
    """Return the validation errors of a profile whose values all have the right type."""
    return [
        *_command_errors(profile),
        *_harness_errors(profile, own_harnesses),
        *_folder_errors(profile),
        *_ready_errors(profile),
        *_acp_errors(profile),
        *_fresh_errors(profile),
        *(f"groups: {group!r} is not a valid group name" for group in profile.groups if not is_name(group)),
    ]


def _command_errors(profile: Profile) -> list[str]:
    errors = []
    if profile.runtime == "herdr" and profile.sandbox:
        errors.append('sandbox: herdr does not support a wrapper program; use runtime = "tmux"')
    if any(MOUNTS in word and word != MOUNTS for word in profile.sandbox):
        errors.append(f"sandbox: {MOUNTS} stands for several options, so it must be a list item of its own")
    if not profile.command or not profile.command[0]:
        errors.append('command: is required; list the program and its arguments, as in ["claude"]')
    if any("\0" in word for word in profile.argv):
        errors.append("command: contains a NUL byte")
    for variable, value in profile.env.items():
        if not _VARIABLE.fullmatch(variable) or "\0" in value:
            errors.append(f"env.{variable}: the name is invalid, or the value contains a NUL byte")
        elif variable.startswith(_RESERVED_PREFIX):
            errors.append(f"env.{variable}: variables that begin with {_RESERVED_PREFIX} are set by fleettrio itself")
    return errors


def _harness_errors(profile: Profile, own: Path) -> list[str]:
    """Check that the profile names a built-in or user-defined harness (`transports.harness`)."""
    if not profile.harness:
        return []
    # Imported lazily: every CLI call reads the configuration, but few get this far.
    from importlib import resources

    folders = [resources.files("fleettrio") / "transports" / "harness", *([own] if own.is_dir() else [])]
    files = [file.name for folder in folders for file in folder.iterdir()]
    known = sorted({name.removesuffix(".toml") for name in files if name.endswith(".toml")})
    if profile.harness in known:
        return []
    return [f"harness: unknown harness {profile.harness!r} (available: {' '.join(known)})"]


def _acp_errors(profile: Profile) -> list[str]:
    if profile.runtime != "acp":
        given = [key for key in _ACP_KEYS if getattr(profile, key) != getattr(Profile(), key)]
        if profile.harness == "acp":
            given.append("harness")
        return [f'{key}: has no effect unless runtime = "acp"' for key in given]
    errors = [] if is_operator_address(profile.approver) else [f"approver: {OPERATOR_RULE}"]
    if profile.harness not in ("", "acp"):
        errors.append('harness: must be empty with runtime = "acp"')
    return errors


def _fresh_errors(profile: Profile) -> list[str]:
    if profile.fresh and profile.runtime in ("tmux", "herdr") and profile.harness in ("", "line", "script"):
        return ["fresh: in a terminal, this needs the `harness` of a client that can start a new conversation"]
    return []


def _folder_errors(profile: Profile) -> list[str]:
    if not profile.roots and not profile.cwd:
        return ["roots: name at least one folder in which this profile may start agents"]
    errors = []
    for key, folders in (("roots", profile.roots), ("cwd", (profile.cwd,) if profile.cwd else ())):
        errors += [
            f"{key}: {folder!r} is a relative path; it must be absolute"
            for folder in folders
            if not os.path.isabs(os.path.expanduser(folder))
        ]
    if not errors and profile.cwd and profile.roots and not _is_under_any(profile.cwd, profile.roots):
        errors.append(f"cwd: {profile.cwd} is outside the profile's roots ({' '.join(profile.roots)})")
    return errors


def _is_under_any(cwd: str, roots: Sequence[str]) -> bool:
    return any(Path(cwd).expanduser().is_relative_to(Path(root).expanduser()) for root in roots)


def _ready_errors(profile: Profile) -> list[str]:
    errors = []
    if profile.runtime == "acp" and profile.ready in _LONG_RUNNING_CHECKS:
        errors.append("ready: an ACP program reports when it is ready; remove this key")
    if profile.runtime == "process" and profile.ready in _LONG_RUNNING_CHECKS:
        errors.append(f'ready: {profile.ready!r} needs a long-running program; use "hook" with runtime = "process"')
    try:
        re.compile(profile.pattern)
    except re.error as error:
        errors.append(f"pattern: is not a regular expression: {error}")
    for check, value in (("pattern", profile.pattern), ("port", profile.port)):
        if profile.ready == check and not value:
            errors.append(f'{check}: is required when ready = "{check}"')
        if profile.ready != check and value:
            errors.append(f'{check}: has no effect unless ready = "{check}"')
    if profile.ready == "quiet" and profile.quiet_s >= profile.limit_s:
        errors.append("quiet_s: must be less than limit_s, or the agent can never become ready")
    return errors


def _expanded(profile: Profile) -> Profile:
    cwd = str(Path(os.path.expanduser(profile.cwd))) if profile.cwd else ""
    roots = tuple(str(Path(os.path.expanduser(root))) for root in profile.roots) or ((cwd,) if cwd else ())
    argv, wrapper = expand_command(profile.argv), len(profile.sandbox)
    return msgspec.structs.replace(
        profile,
        harness="acp" if profile.runtime == "acp" else profile.harness,
        cwd=cwd or (roots[0] if roots else ""),
        roots=roots,
        sandbox=argv[:wrapper],
        command=argv[wrapper:],
        env={name: expand_variable(name, value) for name, value in profile.env.items()},
    )
