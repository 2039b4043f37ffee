"""The async form of the client, for asyncio and Trio through AnyIO."""

import contextlib
import functools
import inspect
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterable
from pathlib import Path
from socket import socket as Socket  # noqa: N812
from typing import Any, Concatenate, Literal, Self, Unpack, overload

import anyio
import anyio.lowlevel
import anyio.to_thread

from fleettrio.client.effects import Acquire, Effect, Invoke, Offload, Operation, Ready, Sleep
from fleettrio.client.errors import ClientClosed, ClientError
from fleettrio.client.files import AttachOptions
from fleettrio.client.operations import RECONNECT_S, BaseClient, MapOptions, Operations
from fleettrio.client.results import BaseClaim, BaseMessage, Sent
from fleettrio.client.worker import Worker, handling, reply_body, stopped_by_sigterm
from fleettrio.schema import InboxMessage

__all__ = ("AsyncClaim", "AsyncClient", "AsyncMessage", "connect_async")


_CLEAN_UP_S = 5.0


async def _perform(effect: Effect) -> bool:
    match effect:
        case Ready(socket, _, limit_s, woken_by) if woken_by:
            return await _first_readable(limit_s, socket, woken_by) is socket
        case Ready(socket, for_writing, limit_s):
            with anyio.move_on_after(limit_s):
                await (anyio.wait_writable if for_writing else anyio.wait_readable)(socket)
                return True
            return False
        case Acquire(semaphore, limit_s):
            await anyio.lowlevel.checkpoint()  # a call that is already cancelled must send nothing
            with contextlib.suppress(anyio.WouldBlock):
                semaphore.acquire_nowait()
                return True
            with anyio.move_on_after(limit_s):
                await semaphore.acquire()
                return True
            return False
        case Sleep(seconds):
            await anyio.sleep(seconds)
        case Invoke(function, argument):
            if inspect.isawaitable(result := function(argument)):
                await result
        case Offload(work, stop):
            await _offload(work, stop)
    return True


async def _first_readable(limit_s: float, *sockets: Socket) -> Socket | None:
    readable: list[Socket] = []

    async def wait(socket: Socket) -> None:
        await anyio.wait_readable(socket)
        readable.append(socket)
        group.cancel_scope.cancel()

    with anyio.move_on_after(limit_s):
        async with anyio.create_task_group() as group:
            for socket in sockets:
                group.start_soon(wait, socket)
    return next((socket for socket in sockets if socket in readable), None)


async def _offload(work: Callable[[], object], stop: Callable[[], object]) -> None:
    """Run `work` in a thread. If the task is cancelled, stop it and give it time to remove its partial files."""
    running = threading.Lock()

    def run() -> None:
        with running:
            work()

    try:
        await anyio.to_thread.run_sync(run, abandon_on_cancel=True)
    finally:
        stop()
        if running.locked():
            with anyio.CancelScope(shield=True):
                await anyio.to_thread.run_sync(running.acquire, True, _CLEAN_UP_S)


async def _run[T](operation: Operation[T]) -> T:
    with contextlib.closing(operation):
        step: Callable[[], Effect] = operation.__next__
        while True:
            try:
                effect = step()
            except StopIteration as end:
                result: T = end.value
                return result
            step = functools.partial(operation.send, await _perform(effect))


def _method[**P, T](
    operation: Callable[Concatenate[Any, P], Operation[T]],
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    """Turn an operation into an async method with the same parameters and docstring."""

    @functools.wraps(operation)
    async def method(client: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await _run(operation(client._operations, *args, **kwargs))

    return method


class _Opening[R: contextlib.AbstractAsyncContextManager[Any, None]]:
    """The result of a call that can be used with either `await` or `async with`."""

    def __init__(self, opening: Coroutine[Any, Any, R]) -> None:
        self._opening = opening

    def __await__(self) -> Generator[Any, None, R]:
        return self._opening.__await__()

    async def __aenter__(self) -> R:
        self._resource = await self._opening
        await self._resource.__aenter__()
        return self._resource

    async def __aexit__(self, *_: object) -> None:
        await self._resource.__aexit__(None, None, None)


class AsyncMessage(BaseMessage["AsyncClient"]):
    """A received message."""

    async def ack(self) -> None:
        """Acknowledge this message, so that it is not delivered again."""
        await self._client.ack(self)

    async def reply(self, body: str | bytes = b"", *, key: str = "", **options: Unpack[AttachOptions]) -> Sent:
        """Reply to this message or answer this question, which also acknowledges it."""
        return await self._client.reply(self, body, key=key, **options)

    async def fail(self, text: str) -> None:
        """Report that this task failed, with `text` as the cause, which also acknowledges it."""
        await self._client.fail(self, text)

    async def save_files(self, to: str | os.PathLike[str] | None = None) -> list[Path]:
        """Save the attachments in the folder `to`, or in a new one under `TMPDIR`, and return their paths."""
        return await self._client.save_files(self, to)


class AsyncClaim(BaseClaim["AsyncClient"]):
    """A granted claim. As a context manager, it is released on exit, even if the task is cancelled."""

    async def release(self) -> None:
        """Release the claim."""
        await self._client.release(self)

    async def __aenter__(self) -> Self:
        self._entered_by.add(os.getpid())
        return self

    async def __aexit__(self, *_: object) -> None:
        if os.getpid() in self._entered_by:
            with anyio.CancelScope(shield=True):
                await self.release()


_Operations = Operations[AsyncMessage, AsyncClaim]


class _Inbox:
    """An iterator that, unlike an async generator, survives a cancelled step and needs no clean-up."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncMessage:
        try:
            return await _run(self._client._operations.next_message())
        except ClientClosed:
            raise StopAsyncIteration from None


class _Results[T]:
    """The iterator of `map`. Like `_Inbox`, it survives a cancelled step, and also one that raised."""

    def __init__(self, step: Callable[[], Operation[T | None]]) -> None:
        self._step = step

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if (result := await _run(self._step())) is None:
            raise StopAsyncIteration
        return result


class AsyncClient(BaseClient[AsyncMessage, AsyncClaim]):
    """An async client, created by `connect_async`. The tasks of one event loop can share it."""

    _message_type = AsyncMessage
    _claim_type = AsyncClaim

    send = _method(_Operations.send)
    request = _method(_Operations.request)
    wait = _method(_Operations.wait)
    cancel = _method(_Operations.cancel)
    reply = _method(_Operations.reply)
    fail = _method(_Operations.fail)
    ask = _method(_Operations.ask)
    answer = _method(_Operations.answer)
    broadcast = _method(_Operations.broadcast)
    receive = _method(_Operations.receive)
    ack = _method(_Operations.ack)
    save_files = _method(_Operations.save_files)
    release = _method(_Operations.release)
    agents = _method(_Operations.agents)
    peek = _method(_Operations.peek)
    interrupt = _method(_Operations.interrupt)
    approve = _method(_Operations.approve)
    deny = _method(_Operations.deny)
    history = _method(_Operations.history)

    def claim(self, key: str, *, take_lapsed: bool = False) -> _Opening[AsyncClaim]:
        """Claim `key` or `host:key`, with `await` or `async with`. Raise `ClaimHeld` if another agent holds it."""
        return _Opening(_run(self._operations.claim(key, take_lapsed=take_lapsed)))

    @overload
    def map(
        self,
        to: str,
        bodies: Iterable[str | bytes],
        *,
        return_exceptions: Literal[False] = False,
        **options: Unpack[MapOptions],
    ) -> AsyncIterator[AsyncMessage]: ...
    @overload
    def map(
        self, to: str, bodies: Iterable[str | bytes], *, return_exceptions: bool, **options: Unpack[MapOptions]
    ) -> AsyncIterator[AsyncMessage | ClientError]: ...
    def map(
        self, to: str, bodies: Iterable[str | bytes], *, return_exceptions: bool = False, **options: Unpack[MapOptions]
    ) -> AsyncIterator[AsyncMessage | ClientError]:
        """Send each body as a request, and iterate over the replies in input order. Sending starts with the iteration.

        An item that fails raises its error in its turn, and the iteration can continue with the next. With
        `return_exceptions`, the error is yielded instead. `timeout_s` limits the whole batch.
        """
        mapping = self._operations.map(to, bodies, **options)
        return _Results(lambda: self._operations.next_result(mapping, return_exceptions))

    def inbox(self) -> AsyncIterator[AsyncMessage]:
        """Iterate over incoming messages until the client is closed. Acknowledge or reply to each."""
        return _Inbox(self)

    async def serve(
        self,
        handler: Callable[[AsyncMessage], Awaitable[str | bytes | None] | str | bytes | None],
        concurrency: int = 1,
        prefetch: int | None = None,
    ) -> None:
        """Call `handler` with each incoming message, until SIGTERM or until the client is closed.

        What it returns is the reply, and an exception fails the task with its text. Up to `concurrency` calls run at
        once, each in its own task, and pools hand this worker up to `prefetch` tasks for each. By default
        that is 1 for a slow handler, and up to 64 for a quick one.
        """
        operations = self._operations
        with contextlib.closing(operations.worker(concurrency, prefetch)) as worker, stopped_by_sigterm(worker):
            await _serve(worker, lambda message: handler(operations.delivered(message)), concurrency)

    async def aclose(self) -> None:
        """Disconnect. Unacknowledged messages are delivered again, and calls in other tasks raise `ClientClosed`."""
        with anyio.CancelScope(shield=True):
            await _run(self._operations.pool.close())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


async def _handler_result(handle: Callable[[InboxMessage], object], message: InboxMessage) -> object:
    """Call a handler. Under asyncio, the cancellation of something that it awaits would silently end its task group."""
    try:
        value = handle(message)
        return await value if inspect.isawaitable(value) else value
    except anyio.get_cancelled_exc_class() as problem:
        await anyio.lowlevel.checkpoint()  # if all tasks were cancelled, the group may notice only now
        await anyio.lowlevel.checkpoint_if_cancelled()
        raise RuntimeError("the handler awaited a task or future that was cancelled") from problem


async def _serve(worker: Worker, handle: Callable[[InboxMessage], object], concurrency: int) -> None:
    """Run a worker. Cancellation interrupts its handlers, and leaves it a few seconds to hand in the rest."""
    changed, errors, loop = anyio.Event(), list[ClientError](), anyio.CancelScope(shield=True)

    def on_change() -> None:
        nonlocal changed
        changed.set()
        changed = anyio.Event()

    async def work(number: int, message: InboxMessage) -> None:
        with handling(message) as result:
            result.body = reply_body(message, await _handler_result(handle, message))
        await _run(worker.finish(number, message, result))
        await anyio.lowlevel.checkpoint()  # a handler need not have one

    async def slot(number: int) -> None:
        try:
            while not worker.is_over:
                await (work(number, message) if (message := worker.take(number)) else changed.wait())
        finally:
            worker.leave(number)
            loop.deadline = anyio.current_time() + _CLEAN_UP_S

    async def exchange() -> None:
        with loop:
            try:
                await _run(worker.exchange())
            except ClientError as error:  # it is raised outside the group, once the slots have ended
                errors.append(error)

    worker.on_change = on_change
    async with anyio.create_task_group() as group:
        group.start_soon(exchange)
        for number in range(concurrency):
            group.start_soon(slot, number)
    if errors:
        raise errors[0]


def connect_async(
    *,
    home: str | os.PathLike[str] | None = None,
    token: str | None = None,
    reconnect_s: float = RECONNECT_S,
    on_failure: Callable[[str], object] | None = None,
) -> _Opening[AsyncClient]:
    """Connect to the local daemon, with `await` or `async with`. The arguments and errors are those of `connect`."""

    async def connect() -> AsyncClient:
        client = AsyncClient(home, token, reconnect_s, on_failure, anyio.Semaphore)
        await _run(client._operations.pool.open())
        return client

    return _Opening(connect())
