"""Reply to each message and question with its text in upper case. `trio.run(main)` works too."""

import asyncio

import fleettrio


async def main() -> None:
    async with fleettrio.connect_async() as client:
        async for message in client.inbox():
            try:
                if message.wants_reply:
                    await message.reply(message.text.upper())
                await message.ack()
            except fleettrio.MessageError as error:  # for example, the asker has stopped waiting
                print(f"cannot reply to {message.sender}: {error}")


asyncio.run(main())
