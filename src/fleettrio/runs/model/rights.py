"""The permissions and quota reserves of a run's built-in profiles."""

from collections.abc import Mapping, Sequence

from fleettrio.errors import USAGE
from fleettrio.integrations.harnesses.allowed import simple_words
from fleettrio.integrations.harnesses.confinement import CONFINED
from fleettrio.runs.model.records import Run, RunError
from fleettrio.schema.runs import MAX_ALLOWED, Window
from fleettrio.schema.spawns import Permit

_MAX_COMMAND = 256


def permit_of(run: Run, profile: str, journal: str = "") -> Permit:
    """Return an agent's permit. `journal` applies only if the agent works without a terminal."""
    return Permit(
        everything=run.options.skip_permissions,
        prefixes=run.extra.allow,
        read=run.extra.read,
        write=run.extra.write,
        model=run.extra.models.get(profile, ""),
        journal=journal if profile in run.headless else "",
        overage=run.extra.overage,
    )


def is_confined(run: Run, profile: str) -> bool:
    """Return whether a profile's agents are inside the run's boundary."""
    return profile in CONFINED and profile in run.builtin and not run.options.skip_permissions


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


def check_rights(run: Run, given: Mapping[str, object]) -> None:
    """Refuse one of the `given` options, which the run already has, if it would have no effect."""
    check_allowed(run.extra.allow)
    if unknown := sorted(run.extra.models.keys() - run.builtin):
        text = f"--model names {unknown[0][:100]!r}, which is not a built-in profile of this run"
        hint = f"choose from: {', '.join(run.builtin)}" if run.builtin else "set the model in the profile's command"
        raise RunError("usage", text, hint, USAGE)
    if given.get("verifier") and not run.options.check:
        raise RunError("usage", "--verify needs a check, which runs the verifier's tests", "add --check", USAGE)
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
