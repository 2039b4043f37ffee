"""Stream topics to a page as server-sent events. Each event is a JSON object of the values that have changed."""

import contextlib
import time
from collections.abc import Sequence

import anyio
import msgspec
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from fleettrio.dashboard.daemon import Daemon, Problem
from fleettrio.dashboard.listening import listen
from fleettrio.dashboard.topics import Topic, Values
from fleettrio.errors import FleetTrioError

_REST_FACTOR, _MAX_REST_S = 5, 5.0
"""A slow query is followed by a proportionally longer pause, so that a page cannot keep a large daemon busy."""
_SET_UP_REASONS, _SET_UP_RETRY_S = ("not-allowed", "not-counted", "no-relay"), 60.0
"""Failures that last until someone changes the set-up. The broker or another host records each attempt."""


class EventStream(Response):
    """A response that follows `topics`, and listens for questions, until the client disconnects."""

    def __init__(self, daemon: Daemon, topics: Sequence[Topic]) -> None:
        self._daemon = daemon
        self._topics = topics
        self._sent: dict[str, bytes] = {}
        self._writing = anyio.Lock()
        self._first_result = anyio.Event()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-type", b"text/event-stream")]})
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(listen, self._daemon)
            for topic in self._topics:
                tasks.start_soon(self._follow, topic, send)
            while (await receive())["type"] != "http.disconnect":
                pass
            tasks.cancel_scope.cancel()

    async def _follow(self, topic: Topic, send: Send) -> None:
        if topic.is_deferred:
            await self._first_result.wait()
        if topic.preview is not None:
            with contextlib.suppress(FleetTrioError):  # the full query reports the error
                await self._publish(await self._daemon.run(topic.preview, topic.timeout_s), send)
        while True:
            changed, started, problem = self._daemon.changed, anyio.current_time(), None
            try:
                values = await self._daemon.run(topic.read, topic.timeout_s)
            except FleetTrioError as error:
                values, problem = {}, Problem.of(error)
            rest_s = max(topic.interval_s, min(_REST_FACTOR * (anyio.current_time() - started), _MAX_REST_S))
            # `now` lets the page compute ages by this host's clock, and detect a stalled stream.
            await self._publish({**values, f"{topic.name}_error": problem, "now": time.time_ns() // 1_000_000}, send)
            if topic is self._topics[0]:
                self._first_result.set()
            with anyio.move_on_after(_SET_UP_RETRY_S if problem and problem.reason in _SET_UP_REASONS else rest_s):
                await changed.wait()

    async def _publish(self, values: Values, send: Send) -> None:
        """Send the changed values in one event, so that the page applies them together."""
        encoded = {name: msgspec.json.encode(value) for name, value in values.items()}
        async with self._writing:
            changes = {name: data for name, data in encoded.items() if self._sent.get(name) != data}
            self._sent |= changes
            update = msgspec.json.encode({name: msgspec.Raw(data) for name, data in changes.items()})
            await send({"type": "http.response.body", "body": b"data: %b\n\n" % update, "more_body": True})
