"""The blocking form of the client. It imports no event loop."""

import contextlib
import functools
import inspect
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Concatenate, Literal, Self, Unpack, overload

from fleettrio.client.effects import Operation, run
from fleettrio.client.errors import ClientClosed, ClientError
from fleettrio.client.files import AttachOptions
from fleettrio.client.operations import RECONNECT_S, BaseClient, MapOptions, Operations
from fleettrio.client.results import BaseClaim, BaseMessage, Sent
from fleettrio.client.worker import Worker, handling, reply_body, stopped_by_sigterm
from fleettrio.schema import InboxMessage

__all__ = ("Claim", "Client", "Message", "connect")


def _method[**P, T](operation: Callable[Concatenate[Any, P], Operation[T]]) -> Callable[Concatenate[Client, P], T]:
    """Turn an operation into a blocking method with the same parameters and docstring."""

    @functools.wraps(operation)
    def method(client: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run(operation(client._operations, *args, **kwargs))

    return method


class Message(BaseMessage["Client"]):
    """A received message."""

    def ack(self) -> None:
        """Acknowledge this message, so that it is not delivered again."""
        self._client.ack(self)

    def reply(self, body: str | bytes = b"", *, key: str = "", **options: Unpack[AttachOptions]) -> Sent:
        """Reply to this message or answer this question, which also acknowledges it."""
        return self._client.reply(self, body, key=key, **options)

    def fail(self, text: str) -> None:
        """Report that this task failed, with `text` as the cause, which also acknowledges it."""
        self._client.fail(self, text)

    def save_files(self, to: str | os.PathLike[str] | None = None) -> list[Path]:
        """Save the attachments in the folder `to`, or in a new one under `TMPDIR`, and return their paths."""
        return self._client.save_files(self, to)


class Claim(BaseClaim["Client"]):
    """A granted claim. As a context manager, it is released on exit."""

    def release(self) -> None:
        """Release the claim."""
        self._client.release(self)

    def __enter__(self) -> Self:
        self._entered_by.add(os.getpid())
        return self

    def __exit__(self, *_: object) -> None:
        if os.getpid() in self._entered_by:
            self.release()


_Operations = Operations[Message, Claim]


class Client(BaseClient[Message, Claim]):
    """A blocking client, created by `connect`. Threads and forked processes can share it."""

    _message_type = Message
    _claim_type = Claim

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
    claim = _method(_Operations.claim)
    release = _method(_Operations.release)
    agents = _method(_Operations.agents)
    peek = _method(_Operations.peek)
    interrupt = _method(_Operations.interrupt)
    approve = _method(_Operations.approve)
    deny = _method(_Operations.deny)
    history = _method(_Operations.history)

    @overload
    def map(
        self,
        to: str,
        bodies: Iterable[str | bytes],
        *,
        return_exceptions: Literal[False] = False,
        **options: Unpack[MapOptions],
    ) -> Iterator[Message]: ...
    @overload
    def map(
        self, to: str, bodies: Iterable[str | bytes], *, return_exceptions: bool, **options: Unpack[MapOptions]
    ) -> Iterator[Message | ClientError]: ...
    def map(
        self, to: str, bodies: Iterable[str | bytes], *, return_exceptions: bool = False, **options: Unpack[MapOptions]
    ) -> Iterator[Message | ClientError]:
        """Send each body as a request, and iterate over the replies in input order. Sending starts with the iteration.

        An item that fails raises its error in its turn, and the iteration can continue with the next. With
        `return_exceptions`, the error is yielded instead. `timeout_s` limits the whole batch.
        """
        mapping = self._operations.map(to, bodies, **options)
        return iter(lambda: run(self._operations.next_result(mapping, return_exceptions)), None)

    def inbox(self) -> Iterator[Message]:
        """Iterate over incoming messages until the client is closed. Acknowledge or reply to each."""
        with contextlib.suppress(ClientClosed):
            while True:
                yield run(self._operations.next_message())

    def serve(
        self, handler: Callable[[Message], str | bytes | None], concurrency: int = 1, prefetch: int | None = None
    ) -> None:
        """Call `handler` with each incoming message, until SIGTERM or until the client is closed.

        What it returns is the reply, and an exception fails the task with its text. Up to `concurrency` calls run at
        once, in this thread and further ones, and pools hand this worker up to `prefetch` tasks for each. By default
        that is 1 for a slow handler, and up to 64 for a quick one.
        """
        if inspect.iscoroutinefunction(handler):
            raise TypeError("the handler is async; serve it with the client of connect_async()")
        operations = self._operations
        with contextlib.closing(operations.worker(concurrency, prefetch)) as worker, stopped_by_sigterm(worker):
            _serve(worker, lambda message: handler(operations.delivered(message)), concurrency)

    def close(self) -> None:
        """Disconnect. Unacknowledged messages are delivered again, and calls in other threads raise `ClientClosed`."""
        run(self._operations.pool.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _serve(worker: Worker, handle: Callable[[InboxMessage], object], concurrency: int) -> None:
    """Run one slot in this thread, where Ctrl-C interrupts it, and the rest of the worker in others."""
    changed, errors = threading.Condition(), list[BaseException]()

    def on_change() -> None:
        with changed:
            changed.notify_all()

    def next_message(number: int) -> InboxMessage | None:
        with changed:
            while (message := worker.take(number)) is None and not worker.is_over:
                changed.wait()
        return message

    def slot(number: int) -> None:
        try:
            while message := next_message(number):
                with handling(message) as result:
                    result.body = reply_body(message, handle(message))
                run(worker.finish(number, message, result))
        finally:
            worker.leave(number)

    def in_thread(work: Callable[[], None]) -> None:
        try:
            work()
        except BaseException as error:  # noqa: BLE001 - the calling thread raises it
            errors.append(error)

    worker.on_change = on_change
    jobs = [lambda: run(worker.exchange()), *(functools.partial(slot, number) for number in range(1, concurrency))]
    threads = [threading.Thread(target=in_thread, args=(job,), name="fleettrio-worker", daemon=True) for job in jobs]
    for thread in threads:
        thread.start()
    try:
        slot(0)
    finally:
        for thread in threads:
            thread.join()
    if errors:
        raise errors[0]


def connect(
    *,
    home: str | os.PathLike[str] | None = None,
    token: str | None = None,
    reconnect_s: float = RECONNECT_S,
    on_failure: Callable[[str], object] | None = None,
) -> Client:
    """Connect to the local daemon. Raise `DaemonMissing` if it is not running, or `NoIdentity`.

    `home` and `token` override `FLEETTRIO_HOME` and `FLEETTRIO_TOKEN`. A call waits up to `reconnect_s` for a stopped
    daemon to return. `on_failure` gets one line for each message that fails after it was sent; the default logs it.
    """
    client = Client(home, token, reconnect_s, on_failure, threading.Semaphore)
    run(client._operations.pool.open())
    return client
