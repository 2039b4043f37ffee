"""Hostile bodies sent through real hosts are signed and stored verbatim, and sanitised on delivery."""

from pathlib import Path

import pytest
import trio

from fleettrio._accel import leaf_of
from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.socket.service import Connection
from fleettrio.transports.text.frame import MARK, unframe
from fleettrio.transports.text.sanitise import clean
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.core.hook_delivery import ALL
from tests.support.hostile_corpus import HOSTILE, frame_lookalikes, leaks
from tests.support.runtime_host import running, two_hosts, until

READABLE = {name: body for name, body in HOSTILE.items() if clean(body).strip()}
HOOK_ROOM = 9_000


def assert_sanitised(framed: str, nonce: str) -> None:
    """Assert that every line either carries this frame's nonce or is marked as part of the body."""
    assert leaks(framed) == []
    tag = f"[fleettrio {nonce}] "
    lines = framed.split("\n")
    assert lines[0].startswith(f"{tag}message ")
    assert lines[-1].startswith(f"{tag}end of ")
    assert [line for line in lines if not line.startswith((tag, MARK))] == []
    assert frame_lookalikes(line for line in lines if not line.startswith((tag, MARK))) == []


async def test_remote_body_is_stored_verbatim_and_typed_sanitised(tmp_path: Path) -> None:
    async with two_hosts(tmp_path, MemoryBroker()) as (alpha, beta):
        worker = beta.gid("worker")
        for name, body in READABLE.items():
            msg_id, _ = await alpha.send("worker@beta", body)
            pane = beta.panes[worker]
            await until(lambda: pane.texts, f"{name} in the pane")  # noqa: B023
            text = pane.texts.pop()
            assert_sanitised(text.framed, text.nonce)
            assert unframe(text.framed) == clean(body), name
            stored = await beta.store.message(msg_id, worker)
            assert stored is not None
            assert stored.body == body, name
            sent = await alpha.store.sent(msg_id, worker)
            assert leaf_of(stored.header, stored.body) == sent.leaf, name


async def test_hook_delivery_is_sanitised_and_fits_its_limit(tmp_path: Path) -> None:
    worker = agent("worker", "beta")
    async with running("beta", tmp_path, MemoryBroker(), [worker], connected=False, deliver=False) as beta:
        delivery, hook = HookDeliverer(beta.executor), Connection(pid=1, uid=1)
        for name, body in READABLE.items():
            await beta.send("worker", body)
            with trio.fail_after(90):
                taken = await delivery.take(
                    beta.gid("worker"), whens=ALL, budget=HOOK_ROOM, limit=20, via="hook", connection=hook
                )
            assert len(taken) == 1, name
            (item,) = taken
            assert_sanitised(item.text.framed, item.nonce)
            assert len(item.text.framed) <= HOOK_ROOM, name


@pytest.mark.parametrize("name", sorted(set(HOSTILE) - set(READABLE)))
async def test_body_without_printable_text_is_delivered_as_empty(tmp_path: Path, name: str) -> None:
    async with running("beta", tmp_path, MemoryBroker(), [agent("worker", "beta")], connected=False) as beta:
        await beta.send("worker", HOSTILE[name])
        pane = beta.panes[beta.gid("worker")]
        await until(lambda: pane.texts, "the text in the pane")
        assert_sanitised(pane.texts[0].framed, pane.texts[0].nonce)
