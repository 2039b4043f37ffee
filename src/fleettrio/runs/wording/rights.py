"""The sentence that says what a run's agents and commands may do."""

from collections import defaultdict
from collections.abc import Collection

from fleettrio.boundary.kernel import describe_unenforced
from fleettrio.integrations.harnesses.confinement import shares_login
from fleettrio.runs.model.rights import Guard, guard_of_agents, guard_of_commands
from fleettrio.schema.runs import PreparedRun, RunView


def describe_rights(view: RunView, prepared: PreparedRun, left_open: Collection[str]) -> str:
    """`left_open` is as in `StartedRun`."""
    working = {agent.profile for agent in view.agents if agent.state != "left-out"}
    skips = view.options.skip_permissions
    agents: dict[Guard, set[str]] = defaultdict(set)
    commands: set[Guard] = set()
    for each in prepared.profiles:
        if each.name not in working:
            continue
        has_sandbox = each.has_sandbox
        guard = guard_of_agents(each.name, is_builtin=each.is_builtin, has_sandbox=has_sandbox, skips_permissions=skips)
        agents[guard].add(each.name)
        if view.options.setup or view.options.check:
            commands.add(guard_of_commands(has_sandbox=has_sandbox, skips_permissions=skips))

    def subjects(guard: Guard) -> str:
        names = [_agents(agents[guard], working)] if agents[guard] else []
        if guard in commands:
            names.append("checks")
        return " and ".join(names)

    parts = []
    if free := subjects("none"):
        parts.append(f"{free} may do anything that your account on {prepared.host} can")
    if inside := subjects("boundary"):
        writable = ", ".join(("their checkout", *view.extra.write, "/tmp"))  # noqa: S108
        parts.append(f"{inside} may run anything, but write only to {writable} and caches")
        parts.append(_describe_reading(view, agents["boundary"], left_open))
        parts.append(describe_unenforced(left_open))
    if sandboxed := agents["sandbox"]:
        parts.append(f"{_agents(sandboxed, working)} and their checks run in their profile's sandbox")
    if others := agents["requests"]:
        parts.append(f"{_agents(others, working)} are not confined, and their requests are denied")
    return "; ".join(filter(None, parts))


def _describe_reading(view: RunView, clients: set[str], left_open: Collection[str]) -> str:
    if "home" in left_open:
        return "they can read your home folder"
    exceptions = ["toolchains and their settings"]
    if sharing := sorted(filter(shares_login, clients)):
        exceptions.append(f"the model credentials of {' and '.join(sharing)}")
    exceptions += dict.fromkeys((*view.extra.read, *view.extra.write))
    return f"your home folder is closed, except for {', '.join(exceptions)}"


def _agents(profiles: set[str], working: set[str]) -> str:
    return "agents" if profiles == working else f"agents of {', '.join(sorted(profiles))}"
