"""Patch the code that benchmark hosts run, to measure the effect of a mechanism or to make the gate fail.

Python imports `sitecustomize` at start-up, so a folder with that module at the front of `PYTHONPATH` affects every
process of a host.
"""

import os
import pathlib
import secrets

from fleettrio.testing.hosts import clean_environment

WITHOUT_QOS = """\
import contextlib
from fleettrio.daemon.broker import amqp
from fleettrio.daemon.runtime import session_ports
from fleettrio.daemon.runtime.window import PublishWindow

@contextlib.asynccontextmanager
async def one_lane(settings, epoch):
    async with amqp.open_session(settings, epoch) as session:
        yield amqp.Lanes(session, session)

assert amqp.open_lanes and session_ports.lane_of and PublishWindow.publish and PublishWindow.settle
amqp.open_lanes = one_lane
session_ports.lane_of = lambda kind: session_ports.Lane.DATA
PublishWindow.publish = lambda self, messages, now: self._broker.publish([raw for _, raw in messages]) or []
PublishWindow.settle = lambda self, results, now: None
"""
"""Send all traffic through one publisher and one pair of connections, without a window."""

WITHOUT_ENCRYPTION = """\
from fleettrio.core.fleet.encryption import Encryption
from fleettrio.core.model import envelopes

assert Encryption.readers and envelopes.SEALED_KINDS
Encryption.readers = lambda self, publish: None
envelopes.SEALED_KINDS = frozenset()
"""
"""Publish every message and receipt unencrypted, and without a `blind`."""

SWITCHED_METRICS = """\
import signal
from fleettrio.daemon.runtime.outcomes import OutcomeStats

record = OutcomeStats.record
signal.signal(signal.SIGUSR1, lambda *_: setattr(OutcomeStats, "record", record))
signal.signal(signal.SIGUSR2, lambda *_: setattr(OutcomeStats, "record", lambda self, records, wall: None))
"""
"""Switch the recording of metrics on with SIGUSR1, and off with SIGUSR2."""

SWITCHED_SENT_TEXT = """\
import signal
from fleettrio.daemon.store.store import Store

def switch(is_on):
    Store.keep_sent = property(lambda self: is_on, lambda self, value: None)

signal.signal(signal.SIGUSR1, lambda *_: switch(True))
signal.signal(signal.SIGUSR2, lambda *_: switch(False))
"""
"""Keep the text of sent messages after SIGUSR1, and not after SIGUSR2."""

NO_BACKOFF = """\
from fleettrio.daemon.fleet import backoff

assert backoff.STEADY_S
backoff.STEADY_S = 0.0
"""
"""Reconnect after the shortest delay, however recently the link was cut."""

_GUARDED = """\
import os
try:
{body}
except BaseException as problem:
    print("patch:", repr(problem), flush=True)
    os._exit(70)
"""
"""Exit if the patch raises. Python would only warn, and the patch would appear to have no effect."""


def patched(folder: pathlib.Path, code: str) -> dict[str, str]:
    """Write `code` under `folder` and return the environment variables that make Python run it at start-up."""
    patch_dir = folder / f"patch-{secrets.token_hex(4)}"
    patch_dir.mkdir()
    body = "\n".join(f"    {line}" for line in code.splitlines())
    (patch_dir / "sitecustomize.py").write_text(_GUARDED.format(body=body), "utf-8")
    return {"PYTHONPATH": os.pathsep.join([str(patch_dir), clean_environment()["PYTHONPATH"]])}
