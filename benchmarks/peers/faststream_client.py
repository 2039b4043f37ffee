"""Baseline: FastStream on RabbitMQ, with manual acknowledgements and persistent, confirmed publishes."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import job
from faststream import AckPolicy
from faststream.rabbit import Channel, ExchangeType, RabbitBroker, RabbitExchange, RabbitMessage, RabbitQueue

EXCHANGE = RabbitExchange(job.EXCHANGE, type=ExchangeType.TOPIC, durable=True, declare=False)
BROKER = RabbitBroker(job.URL, default_channel=Channel(prefetch_count=job.WINDOW), logger=None)


def subscribe(name: str, handle: Callable[[bytes], Awaitable[bool]]) -> asyncio.Event:
    """Pass each delivery to `handle` and acknowledge it. Return an event that is set once `handle` returns True."""
    done = asyncio.Event()
    queue = RabbitQueue(name, durable=True, declare=False, routing_key=name)

    @BROKER.subscriber(queue, EXCHANGE, ack_policy=AckPolicy.MANUAL)
    async def delivered(content: bytes, incoming: RabbitMessage) -> None:
        is_done = await handle(content)
        await incoming.ack()
        if is_done:
            done.set()

    return done


async def send(key: str, content: bytes) -> Any:
    return await BROKER.publish(
        content, exchange=EXCHANGE, routing_key=key, headers=job.HEADERS, persist=True, mandatory=True
    )


async def publish() -> None:
    async with BROKER:
        meter = job.Meter()
        await job.keep_in_flight(lambda number: send(job.HOP, job.body(number)))
        meter.end()


async def consume() -> None:
    received = job.Received()

    async def handle(content: bytes) -> bool:
        return received.record(content)

    done = subscribe(job.HOP, handle)
    async with BROKER:
        await BROKER.start()
        job.ready()
        await done.wait()
        received.report()


async def serve() -> None:
    answered = 0

    async def handle(content: bytes) -> bool:
        nonlocal answered
        await send(job.ANSWER, content)
        answered += 1
        return answered == job.COUNT + job.WARMUP

    done = subscribe(job.ASK, handle)
    async with BROKER:
        await BROKER.start()
        job.ready()
        await done.wait()


async def call() -> None:
    trips, answers = job.RoundTrips(), asyncio.Queue[int]()

    async def handle(content: bytes) -> bool:
        answers.put_nowait(job.number_of(content))
        return False

    subscribe(job.ANSWER, handle)
    async with BROKER:
        await BROKER.start()
        is_done = False
        while not is_done:
            number = trips.begin()
            await send(job.ASK, job.body(number))
            assert await answers.get() == number
            is_done = trips.end()
        trips.report()


job.run({"publish": publish, "consume": consume, "serve": serve, "call": call})
