"""Selection of an agent's transports."""

import msgspec

from fleettrio.core.model.rows import Entity
from fleettrio.ids import Gid
from fleettrio.transports.factory import open_transport, transport_names

OPENCODE = Entity(
    gid=Gid("g"), name="w", salt=b"", harness="opencode", transport="tmux", target="%3", api="http://127.0.0.1:4096",
    session="ses_1",
)  # fmt: skip


def test_listed_transports_match_the_order_in_which_they_are_tried() -> None:
    for entity, names in (
        (OPENCODE, "http, tmux"),
        (msgspec.structs.replace(OPENCODE, transport="herdr", target="/run/h.sock#term-1"), "http, herdr"),
        (msgspec.structs.replace(OPENCODE, session=""), "tmux"),
        (msgspec.structs.replace(OPENCODE, harness="claude"), "tmux"),
        (msgspec.structs.replace(OPENCODE, transport="pull", target=""), "pull"),
    ):
        assert ", ".join(transport_names(entity)) == names == open_transport(entity, {}).name
