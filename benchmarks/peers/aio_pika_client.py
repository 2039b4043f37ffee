"""Baseline: aio-pika used as documented, with many publishes in flight. `--uvloop` runs it on uvloop."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import aio_pika
import job
from aio_pika.abc import AbstractChannel, AbstractExchange, AbstractIncomingMessage


def message(content: bytes) -> aio_pika.Message:
    return aio_pika.Message(content, headers=job.HEADERS, delivery_mode=aio_pika.DeliveryMode.PERSISTENT)


@contextlib.asynccontextmanager
async def connected() -> AsyncIterator[tuple[AbstractChannel, AbstractExchange]]:
    async with await aio_pika.connect(job.URL) as connection:
        channel = await connection.channel(publisher_confirms=True)
        await channel.set_qos(prefetch_count=job.WINDOW)
        yield channel, await channel.get_exchange(job.EXCHANGE)


async def publish() -> None:
    async with connected() as (_, exchange):
        meter = job.Meter()
        await job.keep_in_flight(lambda number: exchange.publish(message(job.body(number)), job.HOP, mandatory=True))
        meter.end()


async def consume() -> None:
    received, done = job.Received(), asyncio.Event()

    async def delivered(incoming: AbstractIncomingMessage) -> None:
        await incoming.ack()
        if received.record(incoming.body):
            done.set()

    async with connected() as (channel, _):
        await (await channel.get_queue(job.HOP)).consume(delivered)
        job.ready()
        await done.wait()
        received.report()


async def serve() -> None:
    answered, done = 0, asyncio.Event()

    async with connected() as (channel, exchange):

        async def delivered(incoming: AbstractIncomingMessage) -> None:
            nonlocal answered
            await exchange.publish(message(incoming.body), job.ANSWER, mandatory=True)
            await incoming.ack()
            answered += 1
            if answered == job.COUNT + job.WARMUP:
                done.set()

        await (await channel.get_queue(job.ASK)).consume(delivered)
        job.ready()
        await done.wait()


async def call() -> None:
    trips, answers = job.RoundTrips(), asyncio.Queue[int]()

    async def delivered(incoming: AbstractIncomingMessage) -> None:
        await incoming.ack()
        answers.put_nowait(job.number_of(incoming.body))

    async with connected() as (channel, exchange):
        await (await channel.get_queue(job.ANSWER)).consume(delivered)
        is_done = False
        while not is_done:
            number = trips.begin()
            await exchange.publish(message(job.body(number)), job.ASK, mandatory=True)
            assert await answers.get() == number
            is_done = trips.end()
        trips.report()


job.run({"publish": publish, "consume": consume, "serve": serve, "call": call})
