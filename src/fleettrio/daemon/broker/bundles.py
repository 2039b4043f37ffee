"""Present each member of a bundle as a delivery of its own. `core.fleet.bundling` decides what is bundled.

Invariants:
1. A bundle is acknowledged once every member is settled. Until then, the broker would redeliver all of them.
2. A rejected member is published to the dead-letter exchange alone, and is settled when the broker answers.
3. The broker's prefetch counts a bundle once. Deliveries therefore wait here, in order, so that no more messages are
   unsettled than the prefetch allows, or one bundle if that is larger.
"""

from collections import deque

import msgspec

from fleettrio._accel import unpack_bundle
from fleettrio.core.model.topology import DLX
from fleettrio.daemon.broker.port import CONTENT_TYPE, RawDelivery, RawPublish
from fleettrio.ids import Tag
from fleettrio.wire.headers import RawHeaders, table_for


def members_of(delivery: RawDelivery) -> list[RawDelivery]:
    """Return the members of a bundle. Anything else, including a damaged bundle, is its own only member."""
    tag, queue, exchange, routing_key, redelivered, outer, data = msgspec.structs.astuple(delivery)
    if outer.fleet is not None or not (members := unpack_bundle(data)):
        return [delivery]
    _, _, _, *shared = msgspec.structs.astuple(outer)
    return [
        RawDelivery(
            Tag(tag.epoch, tag.channel, tag.delivery, number),
            queue,
            exchange,
            routing_key,
            redelivered,
            RawHeaders(header, sig, proof or None, *shared),
            body,
        )
        for number, (header, sig, proof, body) in enumerate(members, 1)
    ]


def split(bundle: RawPublish) -> list[RawPublish]:
    """Return a publish for each member of an outgoing bundle."""
    return [
        msgspec.structs.replace(bundle, id=publish_id, members=(), headers=table_for(header, sig, proof), body=body)
        for publish_id, (header, sig, proof, body) in zip(bundle.members, unpack_bundle(bundle.body), strict=True)
    ]


def dead_letter(member: RawDelivery, publish_id: int) -> RawPublish:
    """Return the publish that takes the place of rejecting a member."""
    signed = {"fleet": member.headers.fleet, "sig": member.headers.sig, "proof": member.headers.proof}
    return RawPublish(
        id=publish_id,
        exchange=DLX,
        routing_key=member.routing_key,
        mandatory=False,
        persistent=True,
        expiration_ms=0,
        content_type=CONTENT_TYPE,
        headers={"dead": f"rejected {member.queue}", **{name: value for name, value in signed.items() if value}},
        body=member.body,
    )


class Unsettled:
    """The deliveries of one AMQP channel that have been neither acknowledged nor rejected."""

    def __init__(self) -> None:
        self.count = 0
        """The messages that have been passed on. A bundle's members count until the last is settled."""
        self.withheld = deque[list[RawDelivery]]()
        """The members of each delivery that has not been passed on."""
        self._bundles: dict[int, tuple[list[RawDelivery], set[int]]] = {}
        """The members of each bundle that has, and the numbers of the unsettled ones."""
        self.has_had_bundle = False

    def add(self, deliveries: list[RawDelivery]) -> None:
        added = [[each] if each.headers.fleet else members_of(each) for each in deliveries]
        self.has_had_bundle |= sum(map(len, added)) > len(added)
        self.withheld += added

    def take(self, prefetch: int) -> list[RawDelivery]:
        """Return the messages that can be passed on now."""
        taken: list[RawDelivery] = []
        while self.withheld:
            members = self.withheld[0]
            if self.count and self.count + len(members) > prefetch > 0:
                break
            taken += self.withheld.popleft()
            self.count += len(members)
            if members[0].tag.member:
                self._bundles[members[0].tag.delivery] = members, set(range(1, len(members) + 1))
        return taken

    def member(self, tag: Tag) -> RawDelivery | None:
        members, unsettled = self._bundles.get(tag.delivery) or ([], ())
        return members[tag.member - 1] if tag.member in unsettled else None

    def settle(self, tag: Tag, *, is_whole: bool = False) -> bool:
        """Settle a message, or its whole bundle. Return whether that completes its AMQP delivery."""
        if not tag.member:
            self.count -= 1
            return True
        if tag.delivery not in self._bundles:
            return False
        members, unsettled = self._bundles[tag.delivery]
        unsettled.discard(tag.member)
        if unsettled and not is_whole:
            return False
        del self._bundles[tag.delivery]
        self.count -= len(members)
        return True
