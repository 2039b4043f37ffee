"""Serve the core's store reads, and probe whether a failed store accepts writes again."""

import trio

from fleettrio._util.observe import get_logger
from fleettrio.core.model.actions import Load, LoadTrace
from fleettrio.core.model.events import Loaded, LoadFailed, StoreRecovered, TraceRead
from fleettrio.daemon.runtime.executor import Executor, StoreRequest
from fleettrio.errors import StoreError

MAX_JOURNAL_ENTRIES = 1_000

log = get_logger("store")


async def run_reads(
    requests: trio.MemoryReceiveChannel[StoreRequest],
    executor: Executor,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve requests until cancelled. Retrying an unanswered request is up to its originator.

    While the store is unreadable, the deliveries that need it are not acknowledged, so the broker redelivers them.
    """
    task_status.started()
    async for request in requests:
        await read(request, executor)


async def read(request: StoreRequest, executor: Executor) -> None:
    """Serve one request and pass the result to the core. A cancelled request gets no answer."""
    if isinstance(request, Load):
        await _load(request, executor)
        return
    if isinstance(request, LoadTrace):
        await _load_trace(request, executor)
        return
    try:
        await executor.store.probe()
    except StoreError as error:
        log.error("store is still not writable", reason=str(error))
    else:
        log.warning("store is writable again")
        await executor.handle(StoreRecovered())


async def _load(request: Load, executor: Executor) -> None:
    try:
        inbox = await executor.store.lookup_inbox(request.inbox) if request.inbox else []
        sent = await executor.store.lookup_sent(request.sent) if request.sent else []
        replies = await executor.store.replies(request.inbox, request.traces) if request.traces else []
        body = await executor.store.sent_body(request.body_of) if request.body_of else None
    except StoreError as error:
        log.error("store read failed", reason=str(error))
        await executor.handle(LoadFailed(request.load_id, str(error)))
    else:
        await executor.handle(Loaded(request.load_id, tuple(inbox), tuple(sent), tuple(replies), body))


async def _load_trace(request: LoadTrace, executor: Executor) -> None:
    store = executor.store
    try:
        inbox, sent = await store.by_trace(request.trace_id)
        steps = await store.journal(trace_id=request.trace_id, limit=MAX_JOURNAL_ENTRIES)
    except StoreError as error:
        log.error("trace read failed", reason=str(error))
        await executor.handle(TraceRead(request.load_id))
    else:
        await executor.handle(TraceRead(request.load_id, tuple(inbox), tuple(sent), tuple(steps)))
