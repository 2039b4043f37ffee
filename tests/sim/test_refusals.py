"""The cause of a refusal passes, and the message arrives again. Its sender's `failed` must stay true."""

from unittest import mock

import pytest

from tests.sim.pair import CLIENT, run_script
from tests.sim.tiers import Tier
from tests.support.core.builders import seed_of


async def refuse_for_a_slow_clock(pair):
    pair.beta.clock.set_skew(-90_000)
    await pair.send(CLIENT)
    pair.beta.clock.set_skew(0)
    return "refused: future at beta"


async def refuse_for_a_missing_key(pair):
    pair.beta.process.opener.set_seeds([seed_of("another key")])
    await pair.send(CLIENT)
    pair.beta.process.opener.set_seeds([seed_of("beta")])
    return "refused: undecryptable at beta"


async def refuse_for_an_internal_error(pair):
    intake = pair.beta.process.executor.gateway.components.inbox.intake
    with mock.patch.object(intake, "receive", side_effect=KeyError):
        await pair.send(CLIENT)
    return "refused: internal-error at beta"


@pytest.mark.parametrize("refuse", [refuse_for_a_slow_clock, refuse_for_a_missing_key, refuse_for_an_internal_error])
def test_a_refused_message_is_delivered_only_if_it_is_retried(refuse):
    async def script(pair):
        reason = await refuse(pair)
        await pair.replay()
        assert (pair.status, pair.deliveries) == (("failed", reason), 0)
        await pair.retry_dead_letter()
        assert (pair.status, pair.deliveries) == (("drained", ""), 1)

    assert run_script(script, Tier.A).violations == []
