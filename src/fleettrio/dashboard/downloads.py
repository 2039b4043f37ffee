"""Pass attachments from the daemon to the browser, one piece at a time and only ever as a download."""

import contextlib
from collections.abc import AsyncIterator
from functools import partial
from urllib.parse import quote

from starlette.responses import Response, StreamingResponse
from starlette.types import Send

from fleettrio.client.connection import CallFailed, Client
from fleettrio.client.link import CALL_TIMEOUT_S
from fleettrio.dashboard.daemon import Daemon, Problem
from fleettrio.errors import FleetTrioError
from fleettrio.schema.files import Download, FileList, FilesOf


def unavailable_files(client: Client, msg_id: str) -> list[Problem | None]:
    """Return for each attachment of a message why it cannot be downloaded now, or None if it can."""
    listed: FileList = client.call("files", FilesOf(msg_id))
    problems: list[Problem | None] = []
    for file in listed.files:
        try:
            client.call("download", Download(msg_id, file.name, file.size))
            problems.append(None)
        except CallFailed as error:
            problems.append(Problem.of(error))
    return problems


async def download(daemon: Daemon, msg_id: str, name: str) -> Response:
    """Return the response that streams an attachment. Raise `FleetTrioError` if its start cannot be read."""

    def read(client: Client, offset: int) -> bytes:
        data: bytes = client.call("download", Download(msg_id, name, offset)).data
        return data

    def begin(client: Client) -> tuple[bytes, int]:
        first, listed = read(client, 0), client.call("files", FilesOf(msg_id))
        return first, next(file.size for file in listed.files if file.name == name)

    async def pieces(piece: bytes) -> AsyncIterator[bytes]:
        offset = 0
        while piece:
            yield piece
            offset += len(piece)
            piece = await daemon.run(partial(read, offset=offset), CALL_TIMEOUT_S)

    first, size = await daemon.run(begin, CALL_TIMEOUT_S)
    headers = {"content-length": str(size), "content-disposition": f"attachment; filename*=UTF-8''{quote(name, '')}"}
    return _Download(pieces(first), headers=headers, media_type="application/octet-stream")


class _Download(StreamingResponse):
    async def stream_response(self, send: Send) -> None:
        """Leave the response incomplete if the daemon fails, so that the browser discards the file."""
        with contextlib.suppress(FleetTrioError):
            await super().stream_response(send)
