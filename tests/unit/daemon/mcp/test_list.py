"""`fleet_list` tells a lead the ids by which fleets address each other."""

import types

import trio

from fleettrio.daemon.mcp.agent_tools import list_fleet
from fleettrio.daemon.mcp.arguments import ListArgs
from fleettrio.schema.fleet import Fleet, LeadView


async def test_text_and_data_have_the_own_and_the_other_coord_ids():
    contact = LeadView(coord_id="east", lead="lead", broker="connected", detail="", mailbox="open", others=["west"])

    async def request(_method):
        return Fleet("alpha", "test", [], [], contact)

    call = types.SimpleNamespace(
        request=request,
        caller=types.SimpleNamespace(name="lead"),
        context=types.SimpleNamespace(
            refresh_profiles=trio.lowlevel.checkpoint,
            executor=types.SimpleNamespace(clock=types.SimpleNamespace(now=lambda: types.SimpleNamespace(wall=0))),
        ),
    )
    result = await list_fleet(call, ListArgs())
    assert (result.data["contact"], result.data["coord_id"], result.data["leads"]) == ("lead@alpha", "east", ["west"])
    own, others = result.text.splitlines()[1:]
    assert (own.split()[-1], others.split()[-1]) == ("east", "west")
