"""The methods that upload and download attachments."""

import contextlib
from collections.abc import Iterator
from functools import partial

import trio

from fleettrio._util.sizes import format_size
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.daemon.methods.messages.attachments import check_size
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.files.perform import with_room
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of, operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.store.files.partial import Upload
from fleettrio.daemon.views.files import file_views
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.errors import FAILED, USAGE, StoreError
from fleettrio.ids import short_id
from fleettrio.schema import files as schema
from fleettrio.wire.file_names import named_files
from fleettrio.wire.files import Content, decode_files, total_size


class FileMethods:
    """Handlers for attachments."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._me = executor.gateway.settings.me.host
        self._task = executor.files
        self._blobs = executor.files.blobs
        self._lookup = Lookup(executor)
        self._uploads: dict[str, Upload] = {}
        self._busy: set[str] = set()
        """The sessions with a running `upload` call."""

    def methods(self) -> dict[str, Handler]:
        prune = operator_only(self.prune, "delete stored attachments")
        return {"upload": self.upload, "files": self.files, "download": self.download, "files.prune": prune}

    async def prune(self, params: schema.PruneFiles, caller: Caller, _: Connection) -> schema.FilesPruned:
        blobs, now = self._blobs, self._executor.clock.now().wall

        def work() -> schema.FilesPruned:
            used, (count, size) = blobs.usage.total(), blobs.free(self._task.in_use(), now, take=params.take)
            return schema.FilesPruned(count, size, used - size, blobs.limits.store_bytes, params.take)

        return await self._task.call(work)

    # --- sending

    async def upload(self, params: schema.Upload, caller: Caller, connection: Connection) -> schema.Uploaded:
        identity_of(caller)
        session = connection.session
        if session in self._busy:
            raise CallError(USAGE, "usage", "the previous piece is still being stored", "wait for each result")
        self._busy.add(session)
        is_open = False
        try:
            with _store_errors():
                upload = await self._upload_for(params, connection)
                await trio.to_thread.run_sync(upload.append, params.data)
                if is_open := upload.written < upload.size:
                    return schema.Uploaded("")
                await self._task.call(partial(self._blobs.finish_upload, upload, self._executor.clock.now().wall))
            return schema.Uploaded(self._task.handles.issue(upload.content))
        finally:
            if not is_open:
                await self.on_disconnect(connection)
            self._busy.discard(session)

    async def _upload_for(self, params: schema.Upload, connection: Connection) -> Upload:
        if not params.offset:
            await self.on_disconnect(connection)
            check_size(max(params.size, params.total), self._blobs.limits.message_bytes)
            begin, now = partial(self._blobs.begin_upload, params.size), self._executor.clock.now().wall
            self._uploads[connection.session] = await self._task.call(
                lambda: with_room(begin, self._blobs, self._me, [Content(b"", params.size)], self._task.in_use, now)
            )
        upload = self._uploads.get(connection.session)
        if upload is None or (upload.size, upload.written) != (params.size, params.offset):
            text = f"this connection has no upload of {params.size} bytes at offset {params.offset}"
            raise CallError(USAGE, "no-such-upload", text, "start again at offset 0")
        if params.offset + len(params.data) > params.size:
            raise CallError(USAGE, "usage", f"the data goes beyond the size of {params.size} bytes", "start again")
        return upload

    async def on_disconnect(self, connection: Connection) -> None:
        """End the connection's upload, if it has one."""
        if upload := self._uploads.pop(connection.session, None):
            with trio.CancelScope(shield=True):
                await self._task.call(partial(self._blobs.end_upload, upload))

    # --- receiving

    async def files(self, params: schema.FilesOf, caller: Caller, _: Connection) -> schema.FileList:
        row = await self._lookup.with_content(params.id, identity_of(caller))
        done, total, is_open = self._progress(row)
        return schema.FileList(
            row.msg_id, short_id(row.msg_id), file_views(row.files), total, done, is_open and done < total
        )

    async def download(self, params: schema.Download, caller: Caller, _: Connection) -> schema.Downloaded:
        row = await self._lookup.with_content(params.id, identity_of(caller))
        contents = dict(decode_files(row.files)) | {file.name: file.content for file in named_files(row.files)}
        short, content = short_id(row.msg_id), contents.get(params.name)
        if content is None:
            raise CallError(
                FAILED,
                "no-such-file",
                f"{short} has no such attachment",
                f"fleettrio show {short}",
                f"call fleet_files with id {short}",
            )
        source = row.from_host if isinstance(row, InboxRow) else self._me
        with _store_errors():
            try:
                read = partial(self._blobs.read, (source, content), params.offset, schema.PIECE_BYTES)
                return schema.Downloaded(await trio.to_thread.run_sync(read))
            except FileNotFoundError:
                raise self._unavailable(row, params.name) from None

    def _unavailable(self, row: InboxRow | SentRow, name: str) -> CallError:
        (done, total, is_open), short = self._progress(row), short_id(row.msg_id)
        if isinstance(row, InboxRow) and is_open and not self._gateway.files.receiver.has_files(row):
            text = f"the files of {short} are still arriving: {format_size(done)} of {format_size(total)}"
            return CallError(FAILED, "files-pending", text, "try again when the message has been delivered")
        text = f"{name} of {short} is not on this host: it never arrived, or has been deleted"
        return CallError(
            FAILED, "not-kept", text, "have it sent again; files are kept for at most `[store] retention_days`"
        )

    def _progress(self, row: InboxRow | SentRow) -> tuple[int, int, bool]:
        """Return the transferred and the total bytes, and whether the message is still open."""
        latest: InboxRow | SentRow | None = self._gateway.ledger.rows.get(row.key)
        if isinstance(row, SentRow):
            latest = self._gateway.outbox.rows.get(self._gateway.outbox.latest(row).key)
        if latest is not None:
            return *self._gateway.files.progress(latest), True
        total = total_size(row.files)
        return total if row.state in ("injected", "drained", "unconfirmed") else 0, total, False


@contextlib.contextmanager
def _store_errors() -> Iterator[None]:
    try:
        yield
    except StoreError as error:
        how = "delete the files of finished messages with `fleettrio files --prune`, raise `[files] store_bytes`"
        hint = f"as the operator, {how} or free some disk space"
        raise CallError(
            FAILED, error.reason, str(error), hint, f"ask the user to {how} or free some disk space"
        ) from None
    except OSError as error:
        text = f"the daemon cannot use its files folder: {error.strerror}"
        raise CallError(FAILED, "disk", text, "free some disk space, then run `fleettrio doctor`") from None
