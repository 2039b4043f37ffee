"""Index the parcels that `fleettrio-bridge` has committed to the daemon's Maildir. Every method blocks."""

import contextlib
import errno
from collections.abc import Iterable, Iterator

import msgspec

from fleettrio._util.files import list_messages, make_folder, read_regular
from fleettrio.bridge.amq.names import is_chunk, source_host_of
from fleettrio.bridge.amq.parcel import MAX_PARCEL_BYTES, Parcel, parse_parcel
from fleettrio.bridge.amq.root import FLEET_HANDLE, Root
from fleettrio.core.model.topology import QueueOwner
from fleettrio.errors import MalformedEnvelope, WireError
from fleettrio.ids import HostId
from fleettrio.wire.envelope import Envelope, Kind, decode_envelope
from fleettrio.wire.signing import Refusal


class Entry(msgspec.Struct, eq=False):
    """A parcel in `inbox/new`, without its body."""

    name: str
    source: HostId
    """The host whose bridge key signed the transfer."""
    parcel_id: str
    content: Envelope | Refusal
    """The unverified envelope, or the reason why the file is not acceptable."""
    owners: list[QueueOwner] | None = None
    """The queues that have not settled it yet. None until it is first routed."""
    is_rejected: bool = False

    @property
    def is_chunk(self) -> bool:
        return is_chunk(FLEET_HANDLE, self.parcel_id)


class Mailbox:
    """The unsettled parcels, in the order in which they were sent."""

    def __init__(self, root: Root) -> None:
        self._new, self._cur = root.inbox(FLEET_HANDLE) / "new", root.inbox(FLEET_HANDLE) / "cur"
        self._dead = root.dead_letters(FLEET_HANDLE) / "new"
        self.archives = (self._cur, self._dead)
        self.entries: dict[str, Entry] = {}
        self.error = ""
        """Why a file was skipped since the start of the latest scan. The next scan tries it again."""

    def scan(self) -> None:
        """Update the index. Directories come first, so that messages have named senders, and chunks last."""
        self.error = ""
        self.archive([entry for entry in self.entries.values() if entry.owners == []])
        entries = self._index(self.entries)
        if entries.keys() == self.entries.keys():
            return
        # A listing can miss a file that is added while it runs and yet include a later one. A second listing is
        # complete up to the newest parcel of the first.
        newest = {entry.source: entry.parcel_id for entry in sorted(entries.values(), key=lambda e: e.parcel_id)}
        complete = [entry for entry in self._index(entries).values() if entry.parcel_id <= newest.get(entry.source, "")]
        self.entries = {entry.name: entry for entry in sorted(complete, key=_position)}

    def _index(self, known: dict[str, Entry]) -> dict[str, Entry]:
        entries = {}
        for name in list_messages(self._new):
            with self._skipping_errors():
                entries[name] = known.get(name) or self._describe(name)
        return entries

    @contextlib.contextmanager
    def _skipping_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self.error = str(error)

    def _describe(self, name: str) -> Entry:
        source = HostId(source_host_of(name))
        try:
            parcel_id, parcel = self._read(name)
            envelope = decode_envelope(parcel.fleet)
        except WireError as error:
            return Entry(name, source, "", Refusal(error.reason, f"{name!a}: {error}"))
        if envelope.host != source:
            detail = f"{name!a}: a message from {envelope.host} must be transferred by that host"
            return Entry(name, source, "", Refusal("wrong-host", detail))
        return Entry(name, source, parcel_id, envelope)

    def _read(self, name: str) -> tuple[str, Parcel]:
        try:
            header, parcel = parse_parcel(read_regular(self._new / name, MAX_PARCEL_BYTES))
        except OSError as error:
            if error.errno not in (errno.ELOOP, errno.EINVAL, errno.EFBIG, errno.ENXIO):
                raise  # not the parcel's fault, so it stays for another attempt
            raise MalformedEnvelope(str(error.strerror)) from None
        return header.id[:200], parcel

    def load(self, entries: Iterable[Entry]) -> dict[Entry, Parcel | Refusal]:
        """Read the parcels of these entries. One that cannot be read leaves the index until a scan can read it."""
        loaded: dict[Entry, Parcel | Refusal] = {}
        for entry in entries:
            try:
                loaded[entry] = entry.content if isinstance(entry.content, Refusal) else self._read(entry.name)[1]
            except WireError as error:
                loaded[entry] = Refusal(error.reason, f"{entry.name!a}: {error}")
            except OSError:
                del self.entries[entry.name]
        return loaded

    def archive(self, entries: Iterable[Entry]) -> None:
        """Move settled parcels to `cur` or `dlq`, but delete chunks.

        If a power failure undoes this, they are dropped as duplicates.
        """
        for entry in entries:
            folder = self._dead if entry.is_rejected else self._cur
            with self._skipping_errors():
                if entry.is_chunk:
                    (self._new / entry.name).unlink(missing_ok=True)
                else:
                    make_folder(folder)
                    (self._new / entry.name).rename(folder / entry.name)
                del self.entries[entry.name]


def _position(entry: Entry) -> tuple[bool, bool, str]:
    is_ordinary = isinstance(entry.content, Envelope) and entry.content.kind != Kind.DIRECTORY
    return entry.is_chunk, is_ordinary, entry.parcel_id
