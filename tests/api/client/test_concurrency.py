"""Concurrent and cancelled calls of the Python client."""

import asyncio
import functools

import anyio
import pytest

import fleettrio
from fleettrio.client.pool import Use
from fleettrio.testing.waiting import BOUND_S


@pytest.fixture(params=["asyncio", "trio"])
def run(request, host, new_token):
    """Run `scenario(operator, worker)` with two async clients. The operator's messages are not rate limited."""

    async def main(scenario):
        connect = functools.partial(fleettrio.connect_async, home=host.env["FLEETTRIO_HOME"])
        with anyio.fail_after(BOUND_S):
            async with connect(token=host.operator_token) as operator, connect(token=new_token(host)) as worker:
                await scenario(operator, worker)

    return lambda scenario: anyio.run(main, scenario, backend=request.param)


async def serve(client):
    async for message in client.inbox():
        await message.reply(message.text.upper())


@pytest.mark.release_variants
def test_more_requests_than_connections_each_get_their_own_reply(run):
    async def scenario(operator, worker):
        count, replies, strays = 3 * Use.WAIT.value, {}, []

        async def request(number):
            replies[number] = (await operator.request(worker.address, f"job {number}")).text

        async def poll():
            strays.extend([message async for message in operator.inbox()])

        async with anyio.create_task_group() as servers:
            servers.start_soon(serve, worker)
            servers.start_soon(poll)  # competes for the replies, and must not block the sends
            async with anyio.create_task_group() as requests:
                for number in range(count):
                    requests.start_soon(request, number)
            await operator.aclose()
            await worker.aclose()
        assert replies == {number: f"JOB {number}" for number in range(count)}
        assert strays == []

    run(scenario)


def test_cancelled_polls_lose_no_message(run):
    async def scenario(operator, worker):
        inbox = worker.inbox()
        for number in range(60):
            sent, message = await operator.send(worker.address, f"job {number}"), None
            with anyio.move_on_after(number * 0.0001):
                message = await anext(inbox)
            message = message or await anext(inbox)
            assert message.id == sent.id
            await message.ack()
        assert await worker.receive(0) is None

    run(scenario)


def test_cancelled_poll_does_not_requeue_a_message_in_progress(run):
    async def scenario(operator, worker):
        await operator.send(worker.address, "first")
        first = await worker.receive()
        with anyio.move_on_after(0.05):
            await worker.receive()
        assert await worker.receive(0.05) is None
        await operator.send(worker.address, "second")
        second = await worker.receive()
        assert (first.text, second.text, second.redelivered) == ("first", "second", False)

    run(scenario)


def test_cancelled_requests_lose_no_reply(run):
    async def scenario(operator, worker):
        async with anyio.create_task_group() as servers:
            servers.start_soon(serve, worker)
            for number in range(40):
                body = f"{worker.address} {number}"
                request = functools.partial(operator.request, worker.address, body + "." * 250_000, key=body)
                with anyio.move_on_after(number * 0.001):
                    await request()
                assert (await request()).text.rstrip(".") == body.upper()
            await worker.aclose()

    run(scenario)


def test_cancellation_withdraws_a_question_and_releases_a_claim(run):
    async def scenario(operator, worker):
        await operator.send(worker.address, "job")
        inbox = worker.inbox()
        await (await anext(inbox)).ack()

        async def ask():
            async with operator.claim(worker.address):
                await operator.ask(worker.address, "which?")

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ask)
            question = await anext(inbox)
            tasks.cancel_scope.cancel()
        with pytest.raises(fleettrio.MessageFailed) as raised:
            await operator.wait(question.id)
        assert raised.value.reason == "abandoned"
        await (await worker.claim(worker.address)).release()

    run(scenario)


def test_native_asyncio_cancellation_leaves_the_client_usable(host, new_token):
    async def main():
        async with fleettrio.connect_async(home=host.env["FLEETTRIO_HOME"], token=new_token(host)) as client:
            for _ in range(2 * Use.INBOX.value):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(client.receive(), 0.01)
            assert (await client.send(client.address, "hello")).id == (await client.receive(BOUND_S)).id

    asyncio.run(main())
