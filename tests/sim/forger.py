"""A simulated adversary with write access to the model broker.

It injects messages with invalid signatures, misroutes genuine ones, and uses a valid fleet key to send receipts and
recalls for other hosts' messages. `tests.sim.tampering` adds attacks on the encryption. None of these may reach an
agent or change the status that a sender sees.
"""

import dataclasses
from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

from fleettrio._accel import leaf_of
from fleettrio.core.model.envelopes import GatewayIdentity, control, human_of
from fleettrio.core.model.topology import CONTROL
from fleettrio.ids import FleetId, Gid, HostId, Leaf, MsgId, Now, Seconds, TraceId, WallMs
from fleettrio.wire.bodies import Outcome, OutcomeEntry, Question, QuestionItem
from fleettrio.wire.envelope import Envelope, Kind, decode_envelope, encode_envelope
from fleettrio.wire.gids import GATEWAY_SALT, derive_gid, new_msg_id
from fleettrio.wire.signing import Signer
from tests.sim.history import FORGED
from tests.sim.tampering import Tamperer
from tests.support.broker_model.message import Message
from tests.support.core.builders import TRACE, seed_of

if TYPE_CHECKING:
    from tests.sim.broker import Broker
    from tests.sim.world import World

ROGUE_HOST = HostId("mallory")
"""A member of the fleet with a valid key."""
FALSE_STATES = ("injected", "drained", "recalled", "expired", "failed")


@dataclasses.dataclass(frozen=True, slots=True)
class Inbox:
    """A destination: its routing key, and the gid that its host uses in receipts."""

    key: str
    gid: Gid
    host: str
    is_push: bool = True


class Forger:
    """Derives forgeries from the messages that pass through one broker."""

    def __init__(self, world: World, broker: Broker, fleet: FleetId, inboxes: Sequence[Inbox]) -> None:
        self._world, self._broker, self._fleet, self._inboxes = world, broker, fleet, inboxes
        self._me = GatewayIdentity(
            ROGUE_HOST, fleet, derive_gid(fleet, ROGUE_HOST, GATEWAY_SALT), human_of(fleet, ROGUE_HOST), key_gen=1
        )
        self._signer = Signer(fleet, ROGUE_HOST, 1, seed_of(ROGUE_HOST))
        self._counter = 0
        self.targets: set[MsgId] = set()
        """The messages from which a forgery was derived."""
        self._tamperer = Tamperer(world, broker, self._me, {inbox.host for inbox in inboxes})

    def observe(self, message: Message) -> None:
        """Possibly inject a forgery just before `message` is routed, or a false control message soon after."""
        faults, rng = self._world.faults, self._world.rng
        self._tamperer.observe(message)
        if faults.fires("forgery"):
            forge = rng.choice((self._bad_signature, self._altered, self._misrouted, self._with_cc, self._wrong_key))
            self._put(forge(message))
            self.targets.add(self._read(message)[0].msg_id)
        if faults.fires("rogue-host"):
            bogus = rng.choice((self._false_receipt, self._false_receipt, self._false_recall))(message)
            self.targets.add(self._read(message)[0].msg_id)
            self._world.after(rng.choice((0.0, 0.05, 3.0)), lambda: self._put_step(bogus))

    async def _put_step(self, message: Message) -> None:
        self._put(message)

    def _put(self, message: Message) -> None:
        self._broker.put(message)

    # --- invalid signatures

    def _bad_signature(self, message: Message) -> Message:
        """Copy the header and body under a random signature. The copy arrives before the original."""
        return self._with_headers(message, sig=self._world.rng.randbytes(64))

    def _altered(self, message: Message) -> Message:
        return msgspec.structs.replace(message, body=FORGED)

    def _wrong_key(self, message: Message) -> Message:
        host = decode_envelope(_header(message, "fleet")).host
        ((sig, _),) = Signer(self._fleet, host, 1, seed_of("stranger")).sign([(_header(message, "fleet"), FORGED)])
        return msgspec.structs.replace(self._with_headers(message, sig=sig), body=FORGED)

    # --- genuine messages sent to the wrong inbox

    def _misrouted(self, message: Message) -> Message:
        return msgspec.structs.replace(message, routing_key=self._world.rng.choice(self._inboxes).key)

    def _with_cc(self, message: Message) -> Message:
        copy = self._world.rng.choice(self._inboxes).key
        return msgspec.structs.replace(message, headers={**message.headers, "CC": [copy]})

    # --- validly signed control messages about other hosts' messages

    def _false_receipt(self, message: Message) -> Message:
        """Build a receipt from a host that is not the recipient's."""
        envelope, leaf = self._read(message)
        entry = OutcomeEntry(
            msg_id=envelope.msg_id,
            gid=self._recipient(envelope).gid,
            leaf=leaf,
            state=self._world.rng.choice(FALSE_STATES),
            at=WallMs(self._now.wall),
        )
        return self._signed_control(Kind.OUTCOME, envelope.host, envelope.msg_id, Outcome(fates=(entry,)).to_bytes())

    def _false_recall(self, message: Message) -> Message:
        """Build a RECALL from a host that is not the sender's."""
        envelope, leaf = self._read(message)
        to = self._recipient(envelope)
        item = QuestionItem(msg_id=envelope.msg_id, gid=to.gid, leaf=leaf, expires_at=envelope.expires_at)
        return self._signed_control(Kind.RECALL, HostId(to.host), None, Question(items=(item,)).to_bytes())

    def _recipient(self, envelope: Envelope) -> Inbox:
        """Return the recipient's inbox, or that of a random member for a broadcast."""
        found = [inbox for inbox in self._inboxes if inbox.key == envelope.to]
        return self._world.rng.choice(found or [inbox for inbox in self._inboxes if inbox.is_push])

    def _signed_control(self, kind: Kind, to: HostId, re: MsgId | None, body: bytes) -> Message:
        envelope = control(self._me, kind, to, trace_id=TraceId(TRACE), now=self._now, re=re)
        self._counter += 1
        msg_id = new_msg_id(self._now.wall, b"traitor" + self._counter.to_bytes(3, "big"))
        header = encode_envelope(msgspec.structs.replace(envelope, msg_id=msg_id))
        ((sig, _),) = self._signer.sign([(header, body)])
        return Message(exchange=CONTROL, routing_key=to, body=body, headers={"fleet": header, "sig": sig})

    @property
    def _now(self) -> Now:
        return Now(WallMs(self._world.wall_ms), Seconds(self._world.now))

    @staticmethod
    def _read(message: Message) -> tuple[Envelope, Leaf]:
        header = _header(message, "fleet")
        envelope = decode_envelope(header)
        return envelope, Leaf(envelope.sealed or leaf_of(header, message.body))

    @staticmethod
    def _with_headers(message: Message, **headers: bytes) -> Message:
        return msgspec.structs.replace(message, headers={**message.headers, **headers})


def _header(message: Message, name: str) -> bytes:
    value = message.headers[name]
    assert isinstance(value, bytes)
    return value
