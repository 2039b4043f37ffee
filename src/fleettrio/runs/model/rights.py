"""The permissions and quota reserves of a run's built-in profiles."""

from collections.abc import Mapping, Sequence
from typing import Literal

from fleettrio.errors import USAGE
from fleettrio.integrations.harnesses.allowed import simple_words
from fleettrio.integrations.harnesses.confinement import is_confinable
from fleettrio.runs.model.records import Run, RunError
from fleettrio.schema.runs import MAX_ALLOWED, Window
from fleettrio.schema.spawns import Permit

Guard = Literal["boundary", "sandbox", "requests", "none"]
"""What limits a process. With `requests`, that is only the denial of what its client asks for."""
_MAX_COMMAND = 256


def permit_of(run: Run, profile: str, journal: str = "") -> Permit:
    """Return an agent's permit. `journal` applies only if the agent works without a terminal."""
    return Permit(
        everything=run.options.skip_permissions,
        prefixes=run.extra.allow,
        read=run.extra.read,
        write=run.extra.write,
        closed=run.closed_folders,
        abi=run.landlock_abi,
        model=run.extra.models.get(profile, ""),
        journal=journal if profile in run.headless else "",
        overage=run.extra.overage,
    )


def guard_of_commands(*, has_sandbox: bool, skips_permissions: bool) -> Guard:
    """Return what limits the set-up, checks and tear-down of a profile."""
    if has_sandbox:
        return "sandbox"
    if skips_permissions:
        return "none"
    return "boundary"


def guard_of_agents(profile: str, *, is_builtin: bool, has_sandbox: bool, skips_permissions: bool) -> Guard:
    if has_sandbox:
        return "sandbox"
    if not is_builtin:
        return "requests"
    if skips_permissions:
        return "none"
    return "boundary" if is_confinable(profile) else "requests"


def is_confined(run: Run, profile: str) -> bool:
    """Return whether a profile's agents are inside the run's boundary. No built-in profile has a sandbox."""
    skips = run.options.skip_permissions
    guard = guard_of_agents(profile, is_builtin=profile in run.builtin, has_sandbox=False, skips_permissions=skips)
    return guard == "boundary"


def check_allowed(commands: Sequence[str]) -> None:
    """Refuse too many values of `--allow`, or one that is too long or would match nothing."""
    if len(commands) > MAX_ALLOWED or any(len(command) > _MAX_COMMAND for command in commands):
        text = f"--allow takes at most {MAX_ALLOWED} commands, of up to {_MAX_COMMAND} characters each"
        raise RunError("usage", text, "give only the start that several commands share, such as 'npm run'", USAGE)
    for command in commands:
        if not simple_words(command) or "*" in command:
            hint = (
                "give a program and any leading arguments, such as 'git push', without *, ;, &, |, $ or a redirection"
            )
            raise RunError("usage", f"--allow {command[:100]!r} is not the start of one simple command", hint, USAGE)


def check_verifier(given: Mapping[str, object], check: str) -> None:
    """Refuse `--verify` for a run without a check."""
    if given.get("verifier") and not check:
        raise RunError("usage", "--verify needs a check, which runs the verifier's tests", "add --check", USAGE)


def check_rights(run: Run, given: Mapping[str, object]) -> None:
    """Refuse one of the `given` options, which the run already has, if it would have no effect."""
    check_allowed(run.extra.allow)
    if unknown := sorted(run.extra.models.keys() - run.builtin):
        text = f"--model names {unknown[0][:100]!r}, which is not a built-in profile of this run"
        hint = f"choose from: {', '.join(run.builtin)}" if run.builtin else "set the model in the profile's command"
        raise RunError("usage", text, hint, USAGE)
    check_verifier(given, run.options.check)
    profiles = {"allow": run.builtin, "reserve": run.headless, "overage": run.headless}
    if option := next((name for name in profiles if given.get(name) and not profiles[name]), ""):
        text = f"--{option} applies to none of this run's agents"
        hint = "omit it; it needs a built-in profile"
        if option != "allow":
            hint += " that works without a terminal"
        raise RunError("usage", text, hint, USAGE)


def reserved_window(run: Run, profile: str, now: int) -> Window | None:
    """Return the last to reset of a profile's windows in which only the user's reserve is left."""
    limit = 100 - run.extra.reserve
    windows = (each for each in run.quota if each.profile == profile and each.resets_at > now)
    full = [each for each in windows if run.extra.reserve and each.used_percent >= limit]
    return max(full, key=lambda each: each.resets_at, default=None)
