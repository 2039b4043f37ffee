"""The demo's stories: scenarios that each demonstrate and check one feature.

A story is a function whose docstring is printed as its title. It passes by returning and fails by raising
`FleetTrioError`. The order matters, because several stories use the agent that `spawned` starts.
"""

from fleettrio.demo.stories.agents import drift, spawned, stopped
from fleettrio.demo.stories.asking import asked
from fleettrio.demo.stories.attachments import handed_over
from fleettrio.demo.stories.common import Story
from fleettrio.demo.stories.dead_letters import dead_letter
from fleettrio.demo.stories.delegation import beta_killed, broker_killed, delegate_and_reply, late_reply
from fleettrio.demo.stories.flows import broadcast, claimed, traced
from fleettrio.demo.stories.night import overnight
from fleettrio.demo.stories.pool import pooled
from fleettrio.demo.stories.steering import steered
from fleettrio.demo.stories.team import teamed
from fleettrio.demo.stories.tour import planned
from fleettrio.demo.stories.trust import fleet_file, forged_message, misaddressed_message, roster

__all__ = ("STORIES", "Story")

STORIES: tuple[Story, ...] = (
    fleet_file,
    roster,
    delegate_and_reply,
    asked,
    spawned,
    broadcast,
    claimed,
    pooled,
    overnight,
    steered,
    drift,
    traced,
    stopped,
    teamed,
    handed_over,
    forged_message,
    misaddressed_message,
    dead_letter,
    late_reply,
    broker_killed,
    beta_killed,
    planned,
)
