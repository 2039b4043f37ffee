"""Report the packets that the broker of a link will never accept, usually because of its `max_message_size`.

Only the relay that has signed a packet can make it smaller, so a relay that sees a rejection passes it on:

    BATCH            back to its sender, which splits the batch or fails its only message
    BATCH_ACK        on to the batch's sender, which splits the batch, since the list of failures makes it large
    PRESENCE_BATCH   back to its region, which stops combining presence

Other packets cannot be split, and no message waits for them for ever. A link that carries no probes is down, and a
fleet file holds up traffic for a limited time (`fleet_sync`). The operator sees every rejection as a problem.
"""

from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.links import Links
from fleettrio.daemon.regions.routing.model import SentPacket
from fleettrio.daemon.regions.routing.routes import Path
from fleettrio.wire.relay import Batch, BatchAck, Packet, PresenceBatch, Rejected


def note_rejection(context: Context, links: Links, sent: SentPacket) -> None:
    """Tell the operator which broker has rejected a packet."""
    if (link := links.by_region.get(sent.neighbour)) is None:
        return
    owner = sent.neighbour if link.settings.uris else context.region
    text = f"the broker of region {owner} rejects a {sent.packet.kind} packet for region {sent.neighbour}"
    context.note_problem("broker-rejected", text, f"raise `max_message_size` on that broker to {Packet.max_size}")


def notice_for(region: str, sent: SentPacket) -> tuple[Rejected, Path] | None:
    """Return the notice that `region` sends about a rejected packet, and its route, if any relay can act on one."""
    if not sent.is_trusted:
        return None  # a forged batch must not make the real one fail
    packet, back = sent.packet, sent.hop.path[::-1]
    match packet:
        case Batch():
            return Rejected(region=region, of=packet.kind, stream=packet.stream, seq=packet.seq), back
        case BatchAck():
            onward = (region, sent.neighbour, *sent.hop.via)
            return Rejected(region=region, of=packet.kind, stream=packet.stream, seq=packet.seq), onward
        case PresenceBatch():
            return Rejected(region=region, of=packet.kind), back
        case _:
            return None
