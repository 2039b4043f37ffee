"""The list of conversations and the search, with the page's filters."""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from fleettrio import schema
from fleettrio.client.connection import CallFailed, Client
from fleettrio.dashboard.daemon import Problem

__all__ = ("filters_of", "read_overview", "search")

_EXCERPT_LEAD, _EXCERPT_LENGTH = 20, 200


def filters_of(query: Mapping[str, str]) -> dict[str, object]:
    """Return the filters that are set in a URL's query, as parameters of `overview` and `history`."""
    given = {"agent": query.get("with"), "outcome": query.get("outcome"), "fold": query.get("fold") == "true"}
    return {name: value for name, value in given.items() if value}


def read_overview(client: Client, filters: Mapping[str, object], *, is_first: bool) -> dict[str, object]:
    """Return the fields of the overview. A filter that is refused affects only the list of conversations.

    The first result does not wait for the older conversations that folding makes room for.
    """
    is_only_folded = filters.keys() == {"fold"}
    params = {**filters, "quick": True} if is_first and is_only_folded else dict(filters)
    try:
        return {**msgspec.structs.asdict(client.call("overview", params)), "filter_error": None}
    except CallFailed as error:
        values = {**msgspec.structs.asdict(client.call("overview", {})), "filter_error": None}
        if is_only_folded:  # the running daemon is an earlier release
            return values
        return values | {"conversations": [], "scheduled": [], "filter_error": Problem.of(error)}


def search(client: Client, words: str, filters: Mapping[str, object]) -> schema.HistoryResult:
    """Return the newest matches, each with an excerpt around the first word instead of its text."""
    found: schema.HistoryResult = client.call("history", {"search": words, **filters})
    word = re.compile(re.escape(next(iter(words.split()), "")), re.IGNORECASE)
    for message in found.messages:
        start = max(0, match.start() - _EXCERPT_LEAD) if (match := word.search(message.text)) else 0
        message.text = "…" * bool(start) + message.text[start : start + _EXCERPT_LENGTH]
    return found
