"""The state that all parts of a relay share: its identity, its settings, the time and the pending actions."""

import hashlib
import itertools

from fleettrio._accel import leaf_of
from fleettrio.config.regions import RegionsSection
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.daemon.regions.routing.model import Action
from fleettrio.ids import MsgId, Now, TraceId, WallMs
from fleettrio.schema.regions import RelayProblem
from fleettrio.wire.envelope import Envelope, encode_envelope
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.gids import GATEWAY_SALT, new_msg_id
from fleettrio.wire.relay import MAX_REGIONS
from fleettrio.wire.sealing import OPENS
from fleettrio.wire.signing import Signer, Verifier


class Context:
    """Shared by the components of one `Relay`. `nonce` is random and differs for each `Relay`."""

    def __init__(self, settings: RegionsSection, signer: Signer, verifier: Verifier, nonce: TraceId, now: Now) -> None:
        self.settings = settings
        self.region = settings.name
        self.host = signer.host
        self.fleet_id = signer.fleet_id
        self.verifier = verifier
        self.nonce = nonce
        self.now = now
        self._signer = signer
        self._gid = gateway_of(signer.fleet_id, signer.host)
        self._serials = itertools.count(1)
        self._actions: list[Action] = []
        self._problems: dict[str, tuple[RelayProblem, float]] = {}

    @property
    def fleet(self) -> Fleet:
        return self.verifier.fleet

    @property
    def key_gen(self) -> int:
        return self._signer.key_gen

    def set_time(self, now: Now) -> None:
        self.now = now

    def set_settings(self, settings: RegionsSection) -> None:
        self.settings = settings
        self.clear_problems()

    def clear_problems(self) -> None:
        self._problems.clear()

    def emit(self, *actions: Action) -> None:
        self._actions += actions

    def take_actions(self) -> list[Action]:
        actions, self._actions = self._actions, []
        return actions

    def next_serial(self) -> int:
        return next(self._serials)

    def sign(
        self, kind: str, to: str, body: bytes, lifetime_ms: int, trace_id: TraceId, re: MsgId | None = None
    ) -> tuple[Envelope, bytes, bytes]:
        """Sign a message from this host's gateway, and return its envelope, header and signature."""
        entropy = hashlib.blake2b(f"{self.nonce} {self.next_serial()}".encode(), digest_size=10).digest()
        envelope = Envelope(
            kind=kind,
            msg_id=new_msg_id(self.now.wall, entropy),
            trace_id=trace_id,
            sender=self._gid,
            sender_salt=GATEWAY_SALT,
            to=to,
            host=self.host,
            key_gen=self.key_gen,
            ts=self.now.wall,
            expires_at=WallMs(self.now.wall + lifetime_ms),
            re=re,
            opens=OPENS,
        )
        header = encode_envelope(envelope)
        [(sig, _)] = self._signer.sign_leaves([leaf_of(header, body)], envelope.key_gen)
        return envelope, header, sig

    def note_problem(self, reason: str, text: str, hint: str) -> None:
        """Report a fault that a packet revealed, until no packet has revealed it for three probe intervals or 15 s."""
        self._problems.pop(text, None)
        self._problems[text] = RelayProblem(reason, text, hint), self.now.mono + max(15, 3 * self.settings.probe_s)
        if len(self._problems) > MAX_REGIONS:
            del self._problems[next(iter(self._problems))]

    @property
    def problems(self) -> list[RelayProblem]:
        return [problem for _, (problem, until) in sorted(self._problems.items()) if until > self.now.mono]
