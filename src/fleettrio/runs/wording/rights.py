"""The sentence that says what a run's agents and commands may do."""

from fleettrio.integrations.harnesses.confinement import CONFINED, SHARING_LOGIN
from fleettrio.schema.runs import PreparedRun, RunView


def describe_rights(view: RunView, prepared: PreparedRun) -> str:
    working = {agent.profile for agent in view.agents if agent.state != "left-out"}
    profiles = [each for each in prepared.profiles if each.name in working]
    skips = view.options.skip_permissions
    sandboxed = {each.name for each in profiles if each.has_sandbox}
    ours = {each.name for each in profiles if each.is_builtin and (skips or each.name in CONFINED)}
    others = working - ours - sandboxed
    subjects = [_agents(ours, working)] if ours else []
    if (view.options.setup or view.options.check) and working - sandboxed:
        subjects.append("checks")
    if skips:
        rights = f"may do anything that your account on {prepared.host} can"
    else:
        writable = ", ".join(("their checkout", *view.extra.write, "/tmp"))  # noqa: S108
        opened = ", ".join(dict.fromkeys((*view.extra.read, *view.extra.write)))
        sharing = " and ".join(sorted(ours & SHARING_LOGIN))
        exceptions = [f"the model credentials of {sharing}"] if sharing else []
        if opened:
            exceptions.append(f"any in {opened}")
        readable = f", except {', and '.join(exceptions)}" if exceptions else ""
        rights = f"may run anything, but write only to {writable} and caches; your keys are hidden{readable}"
    parts = {
        f"{' and '.join(subjects)} {rights}": subjects,
        f"{_agents(sandboxed, working)} and their checks run in their profile's sandbox": sandboxed,
        f"{_agents(others, working)} are not confined, and their requests are denied": others,
    }
    return "; ".join(text for text, applies in parts.items() if applies)


def _agents(profiles: set[str], working: set[str]) -> str:
    return "agents" if profiles == working else f"agents of {', '.join(sorted(profiles))}"
