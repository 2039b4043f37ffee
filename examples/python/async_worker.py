"""Reply to each task and question with its text in upper case, up to eight at once. `trio.run(main)` works too."""

import asyncio

import fleettrio


async def handle(task: fleettrio.AsyncMessage) -> str:
    return task.text.upper()


async def main() -> None:
    async with fleettrio.connect_async() as client:
        await client.serve(handle, concurrency=8)


asyncio.run(main())
