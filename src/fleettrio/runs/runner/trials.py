"""Start each of a run's agents once, while the operator is there to learn which of them cannot work."""

import os
import time
from pathlib import Path

from fleettrio._util.answers import shorten
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.journal import read_entries
from fleettrio.integrations.harnesses.versions import ask_version
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.runner.agents import AgentError
from fleettrio.runs.runner.attempts import Slot
from fleettrio.runs.runner.availability import Obstacle
from fleettrio.runs.runner.journals import journal_of, store_quota

QUESTION_S = 600.0
"""The timeout for the operator's answer to a first-run question."""
_POLL_S = 0.25
_MAX_TEXT = 2_000


def try_agents(store: RunStore, slots: list[Slot]) -> Obstacle | None:
    """Store whether each agent is ready. Return an obstacle if none is."""
    store.enter("starting", "agents")
    problems = []
    for number, slot in enumerate(slots):
        if store.run().is_abandoned:
            break
        problem = _try_agent(store, number, slot)
        if problem:
            _report(store, number, "left-out", problem)
        else:
            _report(store, number, "ready", about=_about(store, slot))
        problems.append(problem and f"{slot.name}: {store.run().agents[number].detail}")
    for slot in slots:  # only now, so that a profile's `max` applies
        slot.agent.end()
    return Obstacle("no-agent", "\n".join(problems)) if all(problems[: len(store.run().team)]) else None


def _try_agent(store: RunStore, number: int, slot: Slot) -> str:
    slot.agent.end()
    slot.worktree.reset(store.run().base)
    deadline = time.monotonic() + QUESTION_S
    shown = ""
    try:
        slot.start_agent()
        while (question := slot.agent.question()) and time.monotonic() < deadline and not store.run().is_abandoned:
            if question != shown:
                shown = question
                _report(store, number, "blocked", question)
            time.sleep(_POLL_S)
    except AgentError as error:
        return str(error)
    return question and f"its question was not answered: {question}"


def _about(store: RunStore, slot: Slot) -> str:
    run = store.run()
    entries, _ = read_entries(journal_of(store, slot.name))
    store_quota(store, entries)
    if entries or slot.profile not in run.builtin:
        return next((entry.about for entry in entries if entry.about), "")
    model = run.extra.models.get(slot.profile, "as it is set")
    return "; ".join([f"{slot.profile} works in a terminal, model {model}", *_version_warnings(slot.profile)])


def _version_warnings(client: str) -> list[str]:
    """Repeat for the operator what the daemon has only logged. It has refused a version that is not supported."""
    if ask_version(client, [client], os.environ, Path("/")):
        return []
    return integration_of(client).requirements.check_version(client, "")


def _report(store: RunStore, number: int, state: str, detail: str = "", about: str = "") -> None:
    with store.editing_run() as run:
        run.agents[number].state = state
        run.agents[number].detail = shorten(detail, _MAX_TEXT)
        run.agents[number].about = shorten(about, _MAX_TEXT)
