"""The forger's attacks on the encryption, by the broker and by a member of the fleet who colludes with it.

None of them excuses a false refusal: the checker still requires that the original message succeeds.
"""

import cbor2
import msgspec

from fleettrio.core.model.topology import CONTROL, MSG
from fleettrio.wire.gids import HUMAN_SALT, new_msg_id
from fleettrio.wire.kinds import Kind, longest_lifetime_ms
from fleettrio.wire.signing import Signer
from tests.sim.faults import TAMPERING
from tests.sim.history import FORGED
from tests.support.broker_model.message import Message
from tests.support.core.builders import seed_of
from tests.support.vectors import sealed
from tests.support.vectors.make import canonical, public

CHANCE = 1 / 3
CONTENT_KEY, NONCE, EPHEMERAL = bytes(32), bytes(24), bytes(range(32))
UPGRADE_S = 2.0
"""How long before the start of the run the hosts ran an earlier release."""


class Tamperer:
    """Derives forgeries from sealed messages. `me` is the colluding member, and `hosts` are its victims."""

    def __init__(self, world, broker, me, hosts):
        self._world, self._broker, self._me, self._hosts = world, broker, me, sorted(hosts)
        self._rng = world.tampering_rng
        self._entries = []

    def observe(self, message):
        """Possibly inject a forgery, either just before `message` is routed or soon after."""
        world = self._world
        if "tampering" not in world.faults.enabled or world.faults.is_healed or self._rng.random() >= CHANCE:
            return
        outer, attack = cbor2.loads(message.headers["fleet"]), self._rng.choice(TAMPERING)
        if "sealed" not in outer or (attack == "pre-upgrade-replay" and message.exchange != MSG):
            return
        if not world.faults.fires_scheduled("tampering"):
            return
        world.faults.fault_counts[attack] += 1
        forgeries = getattr(self, f"_{attack.replace('-', '_')}")(message, outer)

        def put():
            for forgery in forgeries:
                self._broker.put(forgery)

        async def step():
            put()

        if delay_s := self._rng.choice((0.0, 0.0, 0.05, 3.0)):
            world.after(delay_s, step)
        else:
            put()

    def _damaged_ciphertext(self, message, outer):
        body = bytearray(message.body)
        body[self._rng.randrange(len(body))] ^= 1
        return [msgspec.structs.replace(message, body=bytes(body))]

    def _signed_again(self, message, outer):
        """Pass off another host's ciphertext as the member's own."""
        return [self._signed(message, outer | self._sender, message.body)]

    def _false_sealed(self, message, outer):
        """Seal the member's own text under the id and the leaf of the genuine message."""
        inner = self._inner(outer | self._sender)
        return [self._sealed(message, outer | self._sender, inner)]

    def _false_inner_sender(self, message, outer):
        """Seal a text whose inner header names the genuine sender."""
        inner = self._inner(outer)
        return [self._sealed(message, outer | self._sender | {"sealed": sealed.leaf(inner, FORGED)}, inner)]

    def _pre_upgrade_replay(self, message, outer):
        """Replay heartbeats and pings that the hosts signed before they could decrypt, and that are still valid."""
        latest = {heartbeat.routing_key: heartbeat for _, heartbeat in self._broker.heartbeats}
        return [replay for heartbeat in latest.values() for replay in self._before_upgrade(heartbeat)]

    def _before_upgrade(self, heartbeat):
        fields, body = cbor2.loads(heartbeat.headers["fleet"]), cbor2.loads(heartbeat.body)
        ts = self._world.wall_ms - round((self._world.now + UPGRADE_S) * 1000)
        del fields["opens"]
        fields |= {"ts": ts, "expiresAt": ts + fields["expiresAt"] - fields["ts"]}
        body |= {"epoch": ts, "clock": ts}
        yield self._signed(heartbeat, fields, canonical(body))
        fields |= {"kind": "PING", "expiresAt": ts + longest_lifetime_ms(Kind.PING)}
        for host in self._hosts:
            if host != fields["host"]:
                ping = fields | {"to": host, "msgId": new_msg_id(ts, self._rng.randbytes(10))}
                yield self._signed(Message(exchange=CONTROL, routing_key=host), ping, canonical({"at": ts}))

    @property
    def _sender(self):
        return {"host": self._me.host, "from": self._me.human, "fromSalt": HUMAN_SALT}

    @staticmethod
    def _inner(outer):
        return canonical({name: value for name, value in outer.items() if name not in ("sealed", "claim")})

    def _sealed(self, message, outer, inner):
        if not self._entries:
            self._entries = [sealed.wrap(CONTENT_KEY, public(seed_of(host)), EPHEMERAL) for host in self._hosts]
        body = sealed.sealed_body(canonical(outer), sealed.padded(inner, FORGED), self._entries, CONTENT_KEY, NONCE)
        return self._signed(message, outer, body)

    def _signed(self, message, fields, body):
        """Sign with the key of the host that `fields` names, and address the result like `message`."""
        header, host = canonical(fields), fields["host"]
        ((sig, _),) = Signer(self._me.fleet_id, host, 1, seed_of(host)).sign([(header, body)])
        return msgspec.structs.replace(message, headers={"fleet": header, "sig": sig}, body=body)
