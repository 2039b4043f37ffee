"""The dashboard's routes: the page, its event stream and its requests."""

from pathlib import Path

import msgspec
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp

from fleettrio.client.connection import REQUEST_LIMIT, CallFailed
from fleettrio.client.link import CALL_TIMEOUT_S
from fleettrio.config.decoding import describe_error
from fleettrio.dashboard.actions import REQUESTS, Action
from fleettrio.dashboard.daemon import Daemon, Problem
from fleettrio.dashboard.downloads import download
from fleettrio.dashboard.events import EventStream
from fleettrio.dashboard.guard import Guard, json_response
from fleettrio.dashboard.resending import UNANSWERED
from fleettrio.dashboard.topics import topics_of
from fleettrio.dashboard.uploads import receive_file
from fleettrio.errors import FleetTrioError
from fleettrio.states import OUTAGE_FIXES, WORDS, WORDS_BY_REASON


def make_app(daemon: Daemon, token: str) -> ASGIApp:
    """Build the application. `token` is the secret that the page must present."""

    async def events(request: Request) -> Response:
        return EventStream(daemon, topics_of(request.query_params))

    async def act(request: Request) -> Response:
        name = request.path_params["name"]
        handler = REQUESTS.get(request.method, {}).get(name)
        if handler is None:
            return json_response(Problem("no-such-method", "unknown request", "reload the page"), 404)
        action = await _read_action(request)
        if isinstance(action, Response):
            return action
        if unused := action.unused_selector(name):
            return json_response(Problem("bad-request", f"invalid request: {name} takes no `{unused}`"), 400)
        try:
            return json_response(await daemon.run(lambda client: handler(client, action), CALL_TIMEOUT_S))
        finally:
            if request.method == "POST":
                daemon.announce_change()

    async def attachment(request: Request) -> Response:
        return await download(daemon, request.query_params.get("target", ""), request.query_params.get("name", ""))

    async def upload(request: Request) -> Response:
        return json_response(await receive_file(daemon, request))

    routes = [
        Route("/states.js", _state_words),
        Route("/api/events", events),
        Route("/api/download", attachment),
        Route("/api/upload", upload, methods=["POST"]),
        Route("/api/{name}", act, methods=[*REQUESTS]),
        Mount("/", StaticFiles(directory=Path(__file__).with_name("static"), html=True)),
    ]
    return Guard(Starlette(routes=routes, exception_handlers={FleetTrioError: _failure}), token)


async def _failure(_request: Request, error: Exception) -> Response:
    assert isinstance(error, FleetTrioError)
    return json_response(Problem.of(error), 409 if isinstance(error, CallFailed) else 503)


async def _state_words(_request: Request) -> Response:
    tables = msgspec.json.encode([WORDS, WORDS_BY_REASON, OUTAGE_FIXES, UNANSWERED])
    script = b"export const [WORDS, WORDS_BY_REASON, OUTAGE_FIXES, UNANSWERED] = %b;\n" % tables
    return Response(script, media_type="text/javascript")


async def _read_action(request: Request) -> Action | Response:
    """Decode the request's parameters, or return the response that refuses them."""
    if request.method == "GET":
        return Action(request.query_params.get("target", ""))
    data = bytearray()
    try:
        async for chunk in request.stream():
            data += chunk
            if len(data) > REQUEST_LIMIT:
                text = f"the request is larger than {REQUEST_LIMIT} bytes"
                return json_response(Problem("too-large", text, "send a shorter text"), 413)
        return msgspec.json.decode(data, type=Action)
    except msgspec.ValidationError as error:
        return json_response(Problem("bad-request", f"invalid request: {describe_error(error)}"), 400)
    except (msgspec.DecodeError, UnicodeDecodeError, ClientDisconnect) as error:
        return json_response(Problem("bad-request", f"invalid request: {error}"), 400)
