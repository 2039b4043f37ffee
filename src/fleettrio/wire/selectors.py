"""Addresses that select any number of agents: `role:NAME` and `group:NAME`, optionally with `#PROJECT` and `@HOST`.

A project is named by the start of its root commit's id. Selectors are resolved by the sender's host, and never sent.
The name of an agent can be limited to a project in the same way, so that a later namesake does not match.
"""

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol

__all__ = ("PROJECT_CHARS", "Selector", "name_advice", "parse_selector", "split_project", "with_project")

PROJECT_CHARS = 12
_FORM = re.compile(rf"(role|group):([^@]*?)(?:#([0-9a-f]{{{PROJECT_CHARS}}}))?(?:@(.+))?", re.DOTALL)
_PROJECT = re.compile(rf"#([0-9a-f]{{{PROJECT_CHARS}}})(?=@|\Z)")


class _Agent(Protocol):
    @property
    def role(self) -> str: ...
    @property
    def groups(self) -> Sequence[str]: ...
    @property
    def repo(self) -> str: ...


class Selector(NamedTuple):
    """The parts of such an address. `kind` is `role` or `group`."""

    kind: str
    name: str
    project: str
    host: str

    def __str__(self) -> str:
        text = f"{self.kind}:{self.name}#{self.project}" if self.project else f"{self.kind}:{self.name}"
        return f"{text}@{self.host}" if self.host else text

    def within(self, repo: str) -> Selector:
        """Limit the selector to the repository with this root commit."""
        return self._replace(project=repo[:PROJECT_CHARS])

    def matches(self, agent: _Agent, host: str) -> bool:
        return self.host in ("", host) and self.name in self._labels(agent) and agent.repo.startswith(self.project)

    def explain_miss(self, agents: Iterable[_Agent]) -> tuple[str, str]:
        """Return the error and the hint for a selector that matches none of `agents`."""
        known = sorted({label for agent in agents for label in self._labels(agent)} - {""})
        where = f" on {self.host}" if self.host else ""
        if self.project:
            where += " in this project"
        text = f"no agent{where} {'has' if self.kind == 'role' else 'is in'} the {self.kind} {self.name!r}"
        if self.project and self.name in known:
            return text, "start one here, or send with --no-same-project"
        if known:
            return text, f"known {self.kind}s: {', '.join(known[:20])}"
        return text, f"no agent has a {self.kind} yet; it is set when the agent is started or attached"

    def _labels(self, agent: _Agent) -> Sequence[str]:
        return (agent.role,) if self.kind == "role" else agent.groups


def name_advice(name: str) -> str:
    """Advise on an agent name that is taken."""
    return f"choose another name; each project can have its own `role:{name}`, which `send --same-project` selects"


def parse_selector(address: str) -> Selector | None:
    """Return the parts of `address`, or None if it has another form."""
    match = _FORM.fullmatch(address) if ":" in address else None
    return Selector(*match.groups("")) if match else None


def split_project(address: str) -> tuple[str, str]:
    """Return a name or selector without its project, and that project, which may be empty."""
    match = _PROJECT.search(address)
    return (address[: match.start()] + address[match.end() :], match[1]) if match else (address, "")


def with_project(address: str, repo: str) -> str:
    """Limit a name or selector to the repository with this root commit."""
    name, at, host = split_project(address)[0].partition("@")
    return f"{name}#{repo[:PROJECT_CHARS]}{at}{host}"
