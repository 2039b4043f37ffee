"""Claim and release random keys, reconnecting whenever the daemon is killed.

Usage: python claimant.py SOCKET TOKEN SEED CLAIMS KEYS

Prints one JSON line per claim. A grant has `key`, `fence`, `from` and `until` (monotonic seconds; `until` is null if
the claim was not released). A denial has `key`, `fence` and `held_by`.
"""

import json
import random
import sys
import time
from pathlib import Path

import msgspec

from fleettrio.client.connection import CallFailed, Client, ConnectionLost, DaemonMissing
from fleettrio.schema.claims import Claim, Claimed, Release

_POLL_S = 0.05


class Claimant:
    """A client that retries its calls across daemon restarts."""

    def __init__(self, socket: Path, token: str) -> None:
        self._socket = socket
        self._token = token
        self._client: Client | None = None

    def call(self, method: str, params: msgspec.Struct) -> Claimed | None:
        """Retry until the daemon responds. Return None for a release, even if it is refused as no longer ours."""
        while True:
            try:
                if self._client is None:
                    self._client = Client.connect(self._socket, self._token)
                answer = self._client.call(method, params)
            except CallFailed as error:
                if error.reason == "refused":
                    return None
                raise
            except ConnectionLost, DaemonMissing, OSError:
                self._client = None
                time.sleep(_POLL_S)
            else:
                return answer if isinstance(answer, Claimed) else None


def main(socket: str, token: str, seed: str, claims: str, keys: str) -> None:
    claimant, rng = Claimant(Path(socket), token), random.Random(seed)
    for _ in range(int(claims)):
        key = f"issue-{rng.randrange(int(keys))}"
        claimed = claimant.call("claim", Claim(key))
        assert claimed is not None
        if not claimed.granted:
            print(json.dumps({"key": key, "held_by": claimed.holder, "fence": claimed.fence}), flush=True)
            continue
        start = time.monotonic()
        end = None
        if rng.random() < 0.8:
            end = time.monotonic()
            claimant.call("release", Release(key, claimed.fence))
        print(json.dumps({"key": key, "fence": claimed.fence, "from": start, "until": end}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
