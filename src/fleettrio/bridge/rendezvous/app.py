"""The routes of the rendezvous. Handlers call the store on the event loop, which serialises access to it."""

import contextlib
import hmac
import re
from http import HTTPStatus

import msgspec
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from fleettrio.bridge.amq.root import TRANSPORT_ACCEPTED
from fleettrio.bridge.receipts import COMMITTED
from fleettrio.bridge.rendezvous import protocol
from fleettrio.bridge.rendezvous.budget import Budget, Busy
from fleettrio.bridge.rendezvous.server import BUFFER_BYTES
from fleettrio.bridge.rendezvous.store import OverQuota, Store
from fleettrio.bridge.throttled_log import ThrottledLog
from fleettrio.errors import StoreError

_HEADERS = {"Accept-Post": f"{protocol.JSON}, {protocol.JSON_LINES}", "Cache-Control": "no-store"}


def make_app(store: Store, prefix: str) -> ASGIApp:
    """Return the application, which answers 404 to every path outside `/prefix`."""
    handlers = _Handlers(store)
    ack_path = protocol.TRANSFERS + "/{transfer_id}/ack"
    app = Starlette(
        routes=[
            Route(protocol.TRANSFERS, handlers.push, methods=["POST"], max_body_size=protocol.MAX_ITEM_BYTES),
            Route(protocol.TRANSFERS, handlers.poll, methods=["GET"]),
            Route(protocol.TRANSFERS, handlers.purge, methods=["DELETE"]),
            Route(ack_path, handlers.acknowledge, methods=["POST"], max_body_size=protocol.MAX_RECEIPT_BYTES),
        ],
        exception_handlers={
            Busy: _busy,
            StoreError: handlers.store_failed,
            ValueError: _bad_request,
            ClientDisconnect: _bad_request,
        },
    )
    app.router.redirect_slashes = False
    mount = f"/{prefix}" if prefix else ""

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        if hmac.compare_digest(scope["raw_path"][: len(mount) + 1], f"{mount}/".encode()):
            await app({**scope, "root_path": mount}, receive, send)
        else:
            await PlainTextResponse("Not Found", HTTPStatus.NOT_FOUND)(scope, receive, send)

    return guarded


class _Handlers:
    def __init__(self, store: Store) -> None:
        self._store = store
        self._log = ThrottledLog("rendezvous")
        self._uploads, self._downloads = Budget(), Budget()

    async def push(self, request: Request) -> Response:
        is_chunked = "Transfer-Encoding" in request.headers
        size = protocol.MAX_ITEM_BYTES if is_chunked else int(request.headers.get("Content-Length", 0))
        with self._uploads.hold(min(size, protocol.MAX_ITEM_BYTES)):
            items = [(protocol.parse_label(item), item) for item in await _read_documents(request)]
            self._store.put(items)
        return _respond(
            [protocol.Receipt(TRANSPORT_ACCEPTED, each.transfer_id, each.payload_sha256) for each, _ in items]
        )

    async def poll(self, request: Request) -> Response:
        if request.method == "HEAD":  # Starlette routes it here, but it must not take a lease
            raise HTTPException(HTTPStatus.METHOD_NOT_ALLOWED)
        alias = request.query_params.get("dest_alias")
        limit = request.query_params.get("limit", str(protocol.MAX_BATCH))
        if not alias or not re.fullmatch(r"[1-9][0-9]{0,8}", limit):
            raise ValueError("dest_alias is required, and limit must be a positive integer")
        courier = request.headers.get(protocol.COURIER_HEADER, "")[:64]
        refused = request.headers.get(protocol.REFUSED_HEADER, "").split()[: protocol.MAX_BATCH]
        items = self._store.lease(alias, min(int(limit), protocol.MAX_BATCH), courier, refused, self._downloads.room)
        return _Batch(items, self._downloads)

    async def purge(self, request: Request) -> Response:
        if not (alias := request.query_params.get("dest_alias")):
            raise ValueError("dest_alias is required")
        body = msgspec.json.encode(protocol.Purged(self._store.purge(alias)))
        return Response(body, headers=_HEADERS, media_type=protocol.JSON)

    async def acknowledge(self, request: Request) -> Response:
        receipts = [protocol.parse_receipt(document) for document in await _read_documents(request)]
        if receipts[0].transfer_id != request.path_params["transfer_id"]:
            raise ValueError("the path and the receipt name different transfers")
        if any(receipt.stage != COMMITTED for receipt in receipts):
            raise ValueError(f"the stage must be {COMMITTED}")
        self._store.acknowledge(receipts)
        return _respond(receipts)

    async def store_failed(self, _request: Request, error: Exception) -> Response:
        self._log.warning("request failed", error=str(error))
        if isinstance(error, OverQuota):
            return PlainTextResponse(str(error), HTTPStatus.INSUFFICIENT_STORAGE, {protocol.QUOTA_HEADER: "exceeded"})
        return PlainTextResponse("the store is full or cannot be written", HTTPStatus.INSUFFICIENT_STORAGE)


class _Batch(Response):
    """A poll's response, which counts against `budget` until it is sent. No other request runs before it starts."""

    def __init__(self, items: list[bytes], budget: Budget) -> None:
        super().__init__(protocol.format_batch(items), headers=_HEADERS, media_type=protocol.JSON)
        self._held = budget.hold(sum(map(len, items)))

    async def __call__(self, _scope: Scope, _receive: Receive, send: Send) -> None:
        with self._held:
            await _send_unfinished(self, send)
            await send({"type": "http.response.body"})


class _EarlyResponse(PlainTextResponse):
    """Answers at once, and then discards the request's body. Closing before its end would reset the connection."""

    async def __call__(self, _scope: Scope, receive: Receive, send: Send) -> None:
        await _send_unfinished(self, send)
        with contextlib.suppress(HTTPException):  # the body is too large
            while (await receive()).get("more_body"):
                pass
        await send({"type": "http.response.body"})


async def _send_unfinished(response: Response, send: Send) -> None:
    """Send in pieces, so that the connection buffers little, and its timeout sees a slow reader make progress."""
    await send({"type": "http.response.start", "status": response.status_code, "headers": response.raw_headers})
    for at in range(0, len(response.body), BUFFER_BYTES):
        await send({"type": "http.response.body", "body": response.body[at : at + BUFFER_BYTES], "more_body": True})


async def _read_documents(request: Request) -> list[bytes]:
    """Return the request's JSON document, or the lines of a batch."""
    if request.headers.get("Content-Encoding", "identity").lower() != "identity":
        raise HTTPException(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "compressed requests are not supported")
    body = (await request.body()).strip()
    if not request.headers.get("Content-Type", "").startswith(protocol.JSON_LINES):
        return [body]
    if body.count(b"\n") >= protocol.MAX_BATCH:
        raise ValueError(f"a batch has at most {protocol.MAX_BATCH} lines")
    return [line.strip() for line in body.split(b"\n")]


def _respond(receipts: list[protocol.Receipt]) -> Response:
    media_type = protocol.JSON_LINES if len(receipts) > 1 else protocol.JSON
    return Response(b"\n".join(map(protocol.format_receipt, receipts)), headers=_HEADERS, media_type=media_type)


async def _busy(_request: Request, _error: Exception) -> Response:
    return _EarlyResponse("too much data is in flight", HTTPStatus.SERVICE_UNAVAILABLE, {"Retry-After": "1"})


async def _bad_request(_request: Request, error: Exception) -> Response:
    return PlainTextResponse(f"invalid request: {error}", HTTPStatus.BAD_REQUEST)
