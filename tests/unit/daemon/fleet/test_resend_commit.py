"""The publisher stores a message some time after the core has decided to send or resend it."""

import msgspec
import pytest

from fleettrio.core.model.rows import SentState
from fleettrio.daemon.fleet.publish import sign_and_record
from fleettrio.wire.envelope import decode_envelope
from fleettrio.wire.signing import Signer
from tests.support.core.builders import FLEET, seed_of
from tests.support.runtime_host import two_hosts, until


@pytest.mark.parametrize("is_resent", [False, True])
async def test_a_state_that_is_reached_meanwhile_is_not_overwritten(tmp_path, memory, is_resent):
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        msg_id, _ = await beta.send("lead@alpha")
        key, outbox = (msg_id, alpha.gid("lead")), beta.gateway.outbox
        await until(lambda: outbox.get(key).state is SentState.HELD, "the receipt")
        queued = msgspec.structs.replace(outbox.get(key), state=SentState.ACCEPTED, has_other_copy=is_resent)
        publish = beta.gateway.link.publish_sent((queued,), decode_envelope(queued.header), b"text")
        signer = Signer(FLEET, "beta", 1, seed_of("beta"))
        await sign_and_record([publish], beta.executor, signer, beta.executor.clock.now())
        (stored,) = await beta.store.lookup_sent([key])
        assert stored.state is SentState.HELD
