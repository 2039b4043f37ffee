"""Choose the files of a message, and inject the faults that affect a host's files."""

import functools

from fleettrio.wire.files import AttachedFile, encode_files
from tests.sim.files.folder import CHUNK_BYTES, PUSH_BYTES

SIZES = (0, 20, 20, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES, PUSH_BYTES, PUSH_BYTES + 1, 2 * PUSH_BYTES + 30)
REUSE_CHANCE = 0.3
SPOIL_DELAYS_S = (0.0, 0.0, 0.15, 3.0)


class Attachments:
    """Attaches files to the fraction `chance` of the messages."""

    def __init__(self, world):
        self._world, self._rng = world, world.files_rng
        self.chance = 0.3 if world.has_files else 0.0
        self.sizes = SIZES
        self.reuse_chance = REUSE_CHANCE
        self._contents = []

    def attach(self, process, message):
        """Possibly upload files for `message`, and return its `files` field. Files that find no room are left out."""
        rng, attached = self._rng, []
        for number in range(rng.choice((1, 1, 1, 2, 3)) if rng.random() < self.chance else 0):
            data = self._choose_data()
            if content := process.files.upload(data):
                attached.append(AttachedFile(f"attached-{message.number}-{number}.txt", content))
                message.files[content] = data
                self._world.wiretap.digests.add(content.digest)
                self._world.faults.fault_counts[_size_class(data)] += 1
                for fault, reason in (("lost-copy", "file-missing"), ("damaged-copy", "file-corrupt")):
                    if self._world.faults.fires(fault):
                        spoil = functools.partial(_spoil_copy, process.host, content, data, reason)
                        self._world.after(rng.choice(SPOIL_DELAYS_S), spoil)
        return encode_files(attached) or None

    def _choose_data(self):
        if self._contents and self._rng.random() < self.reuse_chance:
            self._world.faults.fault_counts["shared-file"] += 1
            return self._rng.choice(self._contents[-4:])
        size, number = self._rng.choice(self.sizes), len(self._contents)
        self._contents.append(b"".join(b"attached-%d line %d\n" % (number, line) for line in range(size // 8))[:size])
        return self._contents[-1]


def _size_class(data):
    return "empty-file" if not data else "small-file" if len(data) <= PUSH_BYTES else "large-file"


async def _spoil_copy(host, content, data, reason):
    """Delete, truncate or alter the sender's copy of a file. `reason` is the failure that this may cause."""
    rng = host.world.files_rng
    host.world.history.spoiled.add((host.name, content, reason))
    for path in host.folder.list(f"sent/{content.digest.hex()}-*"):
        at = rng.randrange(len(data)) if data else 0
        if reason == "file-corrupt":
            path.write_bytes(data[:at] + b"\0" + data[at + 1 :])
        elif rng.random() < 0.3:
            path.write_bytes(data[:at])
        else:
            path.unlink()


def schedule_file_faults(world, hosts, from_s, to_s):
    """Schedule each fault a few times. Only those enabled in this run take effect."""
    rng = world.files_rng
    for kind, fault in _FAULTS.items() if world.has_files else ():
        for _ in range(3):
            world.after(rng.uniform(from_s, to_s), functools.partial(_inject, kind, fault, rng.choice(hosts)))


async def _inject(kind, fault, host):
    if host.world.faults.fires_scheduled(kind):
        fault(host)


def _fill_disk(host):
    """Make writes of files fail for a while. The file system may not admit that it is full, as under a user's quota."""
    world, folder = host.world, host.folder
    folder.fails_writes, folder.has_space = True, world.files_rng.random() < 0.6
    if not folder.has_space:
        world.history.lacked_space.add(host.name)

    async def free():
        folder.fails_writes, folder.has_space = False, True

    world.after(world.files_rng.uniform(1.0, 20.0), free)


def fail_store(host):
    """Make the database reject writes for a while."""
    host.world.history.record_fault("store failure", host.name)
    host.disk.execute("PRAGMA query_only = ON")

    async def repair():
        host.disk.execute("PRAGMA query_only = OFF")

    host.world.after(host.world.files_rng.uniform(0.5, 8.0), repair)


_FAULTS = {"full-disk": _fill_disk, "store-failure": fail_store}
