"""The requests for the text of messages."""

import time

import msgspec

from fleettrio import schema
from fleettrio.client.connection import CallFailed, Client
from fleettrio.dashboard.daemon import Problem
from fleettrio.dashboard.markdown import Element, Node, parse
from fleettrio.states import ANNOUNCEMENT

FOLD_CHARS, FOLD_LINES = 12_000, 150
"""A text that is longer than either is folded to half of that."""
BATCH_S = 0.3


class Formatted(msgspec.Struct, omit_defaults=True):
    """A message's text as a tree, or the reason that it cannot be read."""

    nodes: list[Node] = []
    omitted_chars: int = 0
    problem: Problem | None = None


def format_bodies(client: Client, msg_ids: list[str]) -> dict[str, Formatted]:
    """Format and fold as many of these messages as fit in `BATCH_S`, and at least one. The page asks for the rest."""
    results, deadline = {}, time.monotonic() + BATCH_S
    for msg_id in msg_ids:
        results[msg_id] = format_body(client, msg_id, fold=True)
        if time.monotonic() > deadline:
            break
    return results


def format_body(client: Client, msg_id: str, *, fold: bool) -> Formatted:
    try:
        text = client.call("body", schema.BodyOf(msg_id)).text
    except CallFailed as error:
        return Formatted(problem=Problem.of(error))
    if text.startswith(ANNOUNCEMENT):
        return Formatted([Element("pre", [text])])
    shown = text
    if fold and (len(text) > FOLD_CHARS or text.count("\n") > FOLD_LINES):
        shown = "\n".join(text[: FOLD_CHARS // 2].split("\n")[: FOLD_LINES // 2])
    return Formatted(parse(shown), len(text) - len(shown))


def read_source(client: Client, msg_id: str) -> dict[str, object]:
    """Return the body without sanitising it. It is exact unless it is not UTF-8."""
    body: bytes = client.call("body", schema.BodyOf(msg_id)).body
    text = body.decode(errors="replace")
    return {"text": text, "is_exact": text.encode() == body}
