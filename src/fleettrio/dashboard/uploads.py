"""Pass files to the daemon, one piece at a time. It refuses a file beyond its limits at the first piece."""

import math
from collections.abc import Callable

import anyio
import anyio.from_thread
from starlette.requests import ClientDisconnect, Request

from fleettrio.client.connection import CallFailed, Client
from fleettrio.client.link import CALL_TIMEOUT_S
from fleettrio.dashboard.daemon import Daemon
from fleettrio.errors import FAILED, USAGE
from fleettrio.schema.files import PIECE_BYTES, Upload, Uploaded


def upload(client: Client, size: int, total: int, read: Callable[[int], bytes]) -> Uploaded:
    """Upload a file of a message whose files have `total` bytes. `read` returns the piece at an offset."""
    offset = 0
    while (data := read(offset)) or not size:
        uploaded: Uploaded = client.call("upload", Upload(size=size, offset=offset, data=data, total=total))
        if uploaded.handle:
            return uploaded
        offset += len(data)
    text = f"the file broke off after {offset} of {size} bytes, so nothing was sent"
    raise CallFailed(text, hint="try again", reason="upload-incomplete", exit_code=FAILED)


async def receive_file(daemon: Daemon, request: Request) -> Uploaded:
    """Upload the body of a request. Raise `FleetTrioError` if the daemon refuses it or it is incomplete."""
    try:
        size, total = int(request.headers.get("content-length", "")), int(request.query_params.get("total", "0"))
    except ValueError:
        text, hint = "an upload needs a Content-Length, and a number as `total`", "reload the page"
        raise CallFailed(text, hint=hint, reason="usage", exit_code=USAGE) from None
    chunks, pending = request.stream(), bytearray()

    async def next_piece() -> bytes:
        try:
            with anyio.fail_after(CALL_TIMEOUT_S):
                while len(pending) < PIECE_BYTES and (chunk := await anext(chunks, b"")):
                    pending.extend(chunk)
        except ClientDisconnect, TimeoutError:
            return b""
        piece, pending[:PIECE_BYTES] = bytes(pending[:PIECE_BYTES]), b""
        return piece

    # Each piece has its own time limit.
    return await daemon.run(
        lambda client: upload(client, size, total, lambda _offset: anyio.from_thread.run(next_piece)), math.inf
    )
