"""The handles with which clients attach the files that they have uploaded.

A handle is a file's hash and size with a MAC. It survives a restart, and a hash alone attaches nothing.
"""

import contextlib
import hmac
import os

from fleettrio.wire.files import Content


class Handles:
    """Issues and checks handles. Without a `secret`, they last only as long as this process."""

    def __init__(self, secret: str = "") -> None:
        self._key = hmac.digest(secret.encode() or os.urandom(32), b"fleettrio upload", "sha256")

    def issue(self, content: Content) -> str:
        name = f"{content.digest.hex()}-{content.size}"
        return f"{name}-{hmac.digest(self._key, name.encode(), 'sha256').hex()}"

    def content_of(self, handle: str) -> Content | None:
        """Return the file that a handle stands for, or None if this host did not issue it."""
        with contextlib.suppress(ValueError):
            digest, size, _ = handle.split("-")
            content = Content(bytes.fromhex(digest), int(size))
            if hmac.compare_digest(self.issue(content).encode(), handle.encode()):
                return content
        return None
