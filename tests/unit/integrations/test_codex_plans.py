"""Codex's plan, in the rollout lines that version 0.177.3 writes."""

import pytest

from fleettrio.integrations.harnesses.codex.plans import with_plan

LINE = b'{"timestamp":"1970-01-01T00:00:%02d.000Z","type":"event_msg","payload":%s}\n'
STARTED = b'{"type":"task_started","turn_id":"t"}'
PLAN = b'{"type":"item_completed","turn_id":"t","item":{"type":"Plan","id":"p","text":"1. Paint it\\n"}}'
ROLLOUT = LINE % (1, STARTED) + LINE % (2, PLAN) + LINE % (4, STARTED) + b'{"type":"Plan"'


@pytest.mark.parametrize(
    ("until", "output", "whole"), [(3, "Here.\n", "Here.\n\n1. Paint it"), (3, "", "1. Paint it"), (5, "Done", "Done")]
)
def test_only_the_plan_of_its_own_turn_joins_the_final_message(until, output, whole):
    assert with_plan(ROLLOUT, until, output) == whole
