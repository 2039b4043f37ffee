"""The routes of the rendezvous. Handlers call the store on the event loop, which serialises access to it."""

from __future__ import annotations

import hmac
import re
from http import HTTPStatus

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from fleettrio.amq.root import TRANSPORT_ACCEPTED
from fleettrio.bridge.receipts import COMMITTED
from fleettrio.bridge.rendezvous import protocol
from fleettrio.bridge.rendezvous.store import Store
from fleettrio.bridge.throttled_log import ThrottledLog
from fleettrio.errors import StoreError

__all__ = ("make_app",)

_JSON = "application/json"


def make_app(store: Store, prefix: str) -> ASGIApp:
    """Return the application, which answers 404 to every path outside `/prefix`."""
    handlers = _Handlers(store)
    ack_path = protocol.TRANSFERS + "/{transfer_id}/ack"
    app = Starlette(
        routes=[
            Route(protocol.TRANSFERS, handlers.push, methods=["POST"], max_body_size=protocol.MAX_ITEM_BYTES),
            Route(protocol.TRANSFERS, handlers.poll, methods=["GET"]),
            Route(ack_path, handlers.acknowledge, methods=["POST"], max_body_size=protocol.MAX_RECEIPT_BYTES),
        ],
        exception_handlers={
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

    async def push(self, request: Request) -> Response:
        item = await _read_body(request)
        label = protocol.parse_label(item)
        self._store.put(label, item)
        receipt = protocol.Receipt(TRANSPORT_ACCEPTED, label.transfer_id, label.payload_sha256)
        return Response(protocol.format_receipt(receipt), media_type=_JSON)

    async def poll(self, request: Request) -> Response:
        if request.method == "HEAD":  # Starlette routes it here, but it must not take a lease
            raise HTTPException(HTTPStatus.METHOD_NOT_ALLOWED)
        alias = request.query_params.get("dest_alias")
        limit = request.query_params.get("limit", str(protocol.MAX_BATCH))
        if not alias or not re.fullmatch(r"[1-9][0-9]{0,8}", limit):
            raise ValueError("dest_alias is required, and limit must be a positive integer")
        courier = request.headers.get(protocol.COURIER_HEADER, "")[:64]
        refused = request.headers.get(protocol.REFUSED_HEADER, "").split()[: protocol.MAX_BATCH]
        body = protocol.format_batch(self._store.lease(alias, min(int(limit), protocol.MAX_BATCH), courier, refused))
        headers = {"Cache-Control": "no-store", "Content-Length": str(len(body)), "Content-Type": _JSON}
        step = protocol.PROGRESS_BYTES
        if len(body) <= step:
            return Response(body, headers=headers)
        # Write in pieces, so that the connection's timeout sees a slow reader make progress.
        return StreamingResponse((body[at : at + step] for at in range(0, len(body), step)), headers=headers)

    async def acknowledge(self, request: Request) -> Response:
        receipt = protocol.parse_receipt(await _read_body(request))
        if (receipt.stage, receipt.transfer_id) != (COMMITTED, request.path_params["transfer_id"]):
            raise ValueError(f"the receipt must have the stage {COMMITTED} and the transfer id of the path")
        self._store.acknowledge(receipt.transfer_id, receipt.payload_sha256)
        return Response(protocol.format_receipt(receipt), media_type=_JSON)

    async def store_failed(self, _request: Request, error: Exception) -> Response:
        self._log.warning("request failed", error=str(error))
        return PlainTextResponse("the store is full or cannot be written", HTTPStatus.INSUFFICIENT_STORAGE)


async def _read_body(request: Request) -> bytes:
    if request.headers.get("Content-Encoding", "identity").lower() != "identity":
        raise HTTPException(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, "compressed requests are not supported")
    return (await request.body()).strip()


async def _bad_request(_request: Request, error: Exception) -> Response:
    return PlainTextResponse(f"invalid request: {error}", HTTPStatus.BAD_REQUEST)
