"""Keep the machine from sleeping for want of a user's input."""

import contextlib
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping

import trio

_SYSTEMD = ("systemd-inhibit", "--what=idle", "--who=fleettrio", "--why=runs")
_INHIBITOR = ("caffeinate", "-i") if sys.platform == "darwin" else _SYSTEMD


@contextlib.asynccontextmanager
async def kept_awake(env: Mapping[str, str]) -> AsyncIterator[None]:
    """Inhibit idle sleep during the block, if the system allows that. It also ends if this process is killed."""
    async with contextlib.AsyncExitStack() as stack:
        with contextlib.suppress(OSError):
            process = await trio.lowlevel.open_process(
                [*_INHIBITOR, "cat"],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=env,
                start_new_session=True,
            )
            stack.push_async_callback(_end, process)
        yield


async def _end(process: trio.Process) -> None:
    assert process.stdin is not None
    with trio.CancelScope(shield=True):
        await process.stdin.aclose()
        process.kill()
        await process.wait()
