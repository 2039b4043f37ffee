"""The list of conversations and the search, with the page's filters."""

from collections.abc import Mapping

import msgspec

from fleettrio import schema
from fleettrio.client.connection import CallFailed, Client
from fleettrio.dashboard.daemon import Problem
from fleettrio.schema.activity import RequestsOf
from fleettrio.schema.overview import Overview
from fleettrio.transports.text.matching import locate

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
        return _values(client, client.call("overview", params))
    except CallFailed as error:
        values = _values(client, client.call("overview", {}))
        return values | {"conversations": [], "scheduled": [], "filter_error": Problem.of(error)}


def _values(client: Client, overview: Overview) -> dict[str, object]:
    """Add the request of each conversation whose latest message is a reply or a notice."""
    gateway = f"gateway@{client.welcome.host}"
    replies = [message.msg_id for message in overview.conversations if message.re or message.sender == gateway]
    requests = client.call("requests", RequestsOf(replies)).requests if replies else []
    return {**msgspec.structs.asdict(overview), "requests": requests, "filter_error": None}


def search(client: Client, words: str, filters: Mapping[str, object]) -> dict[str, object]:
    """Return the newest matches, each with an excerpt around the first word instead of its text."""
    found: schema.HistoryResult = client.call("history", {"search": words, **filters})
    for message in found.messages:
        start = max(0, locate(message.text, words) - _EXCERPT_LEAD)
        message.text = ("…" if start else "") + message.text[start : start + _EXCERPT_LENGTH]
    return {"search": found}
