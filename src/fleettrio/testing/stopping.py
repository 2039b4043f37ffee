"""Signal handling that lets the demo and the benchmarks stop their child processes when interrupted."""

import contextlib
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import NoReturn

import trio

__all__ = ("run_until_stopped", "signals_ignored", "stopped_by_signals")


def _signals() -> list[signal.Signals]:
    """Return the signals that stop a program. Under `nohup`, closing its terminal does not."""
    is_detached = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    return [signal.SIGINT, signal.SIGTERM, *([] if is_detached else [signal.SIGHUP])]


def stopped_by_signals() -> contextlib.AbstractContextManager[None]:
    """Raise `KeyboardInterrupt` on the first such signal, and ignore later ones so that clean-up can finish."""
    return _handled(lambda *_: _stop())


def signals_ignored() -> contextlib.AbstractContextManager[None]:
    """Ignore these signals during a clean-up that must finish."""
    return _handled(lambda *_: None)


@contextlib.contextmanager
def _handled(handle: Callable[..., None]) -> Iterator[None]:
    previous = {number: signal.signal(number, handle) for number in _signals()}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def run_until_stopped[T](main: Callable[[], Awaitable[T]]) -> T:
    """Run `main` under Trio. On a signal, cancel it, wait for it to finish and raise `KeyboardInterrupt`.

    Use this instead of `trio.run` inside `stopped_by_signals`, because an exception raised within Trio's internals
    would leak tasks and threads. A single exception from `main` is unwrapped from its exception groups.
    """

    async def run() -> T:
        with trio.open_signal_receiver(*_signals()) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_cancel, signals, nursery.cancel_scope)
                result = await main()
                nursery.cancel_scope.cancel()
                return result
        _stop()

    try:
        return trio.run(run)
    except BaseExceptionGroup as group:
        error: BaseException = group
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]
        raise error from None


async def _cancel(signals: AsyncIterator[int], scope: trio.CancelScope) -> None:
    async for _ in signals:
        scope.cancel()


def _stop() -> NoReturn:
    for number in _signals():
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt
