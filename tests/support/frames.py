"""The header fields of a typical framed message."""

from fleettrio.transports.text.frame import FrameInfo

FACTS = FrameInfo(
    sender="lead@alpha",
    is_person=False,
    verified=True,
    kind="SEND",
    intent="directive",
    age_ms=130_000,
    short_id="9c41d2aa",
    nonce="5f1c77e2",
    wants_reply=True,
)
