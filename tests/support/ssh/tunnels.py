"""Both ends of a tunnel in one process, without ssh."""

import contextlib

import trio
import trio.testing

from fleettrio.ssh.tunnel import run_tunnel


class End:
    """Runs one end, and closes its wire afterwards, as an exiting process would."""

    def __init__(self, nursery, wire, end):
        self.wire, self.ending, self.up, self._ended = wire, None, trio.Event(), trio.Event()
        nursery.start_soon(self._run, end)

    async def _run(self, end):
        async with self.wire:
            self.ending = await run_tunnel(self.wire, end, self.up.set)
        self._ended.set()

    async def reason(self):
        await self._ended.wait()
        return self.ending.reason


@contextlib.asynccontextmanager
async def tunnel(path, port):
    """Yield the member's end and the broker's, once both are up."""
    async with trio.open_nursery() as nursery:
        here, there = trio.testing.memory_stream_pair()
        ends = End(nursery, here, path), End(nursery, there, port)
        for end in ends:
            await end.up.wait()
        yield ends
        nursery.cancel_scope.cancel()
