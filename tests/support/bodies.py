"""Examples of every control body."""

from typing import Any

from fleettrio.ids import Leaf
from fleettrio.wire.bodies import (
    EntityPresence,
    Failed,
    GatewayPresence,
    Injected,
    Outcome,
    OutcomeEntry,
    PauseBody,
    PingBody,
    PongBody,
    Question,
    QuestionItem,
    RosterPart,
    RpcBody,
    RpcCall,
    SpawnBody,
    StopBody,
    TracedBody,
    TurnNotice,
)
from tests.support.envelopes import LEAD, LEAD_SALT, NOW, WORKER, reply_id

LEAF = Leaf(b"\5" * 32)
ENTITY = EntityPresence(
    gid=LEAD,
    salt=LEAD_SALT,
    name="lead",
    takes="push",
    groups=("reviewers",),
    status="idle",
    since=NOW,
    full=True,
    rev=3,
)
OUTCOME = OutcomeEntry(msg_id=reply_id(), gid=WORKER, leaf=LEAF, state="failed", reason="unroutable", at=NOW)
BODIES: list[Any] = [
    GatewayPresence(epoch=2, seq=7, roster_rev=1, trust_rev=3, entities=0, kinds=("SEND",), version="0.1.0", clock=NOW),
    ENTITY,
    RosterPart(roster_rev=1, part=0, parts=1, entities=(ENTITY, ENTITY)),
    RosterPart(roster_rev=1, part=0, parts=1, entities=()),
    Injected(gid=WORKER, leaf=LEAF, state="confirmed", via="tmux", at=NOW),
    Failed(gid=WORKER, leaf=LEAF, reason="refused", detail="wrong-host at beta", at=NOW),
    Outcome(fates=(OUTCOME, OUTCOME)),
    Question(items=(QuestionItem(msg_id=reply_id(), gid=WORKER, leaf=LEAF, expires_at=NOW),)),
    TurnNotice(gid=WORKER, reason="backlog", at=NOW),
    PingBody(at=NOW),
    PongBody(
        at=NOW,
        version="0.1.0",
        offset=-12,
        key_gen=1,
        trust_rev=3,
    ),
    SpawnBody(profile="reviewer", name="r1", groups=("a",), cwd="/srv", worktree=True, salt=LEAD_SALT),
    StopBody(gid=WORKER, reason="done"),
    PauseBody(target="all", on=True),
    TracedBody(rows=({"at": NOW, "what": "injected"},), cut=False),
    RpcBody(call=RpcCall(name="claim", args={"key": "beta:issue-149"})),
    RpcBody(result={"fence": 1}),
    RpcBody(error="no such key"),
    RpcBody(cancel=True),
]
