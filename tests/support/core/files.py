"""In-memory hosts that seal their messages, and keep attached files in a real folder."""

import hashlib
import random

from fleettrio.config.settings import FilesSection
from fleettrio.core.model import actions as do
from fleettrio.core.model.events import HeartbeatDue
from fleettrio.core.model.topology import InboxQueue
from fleettrio.daemon.runtime.files.perform import perform
from fleettrio.daemon.store.files.blobs import Blobs
from fleettrio.wire.envelope import Kind
from fleettrio.wire.files import CHUNK_BYTES, AttachedFile, Chunk, Content, encode_files
from fleettrio.wire.sealing import SEALED_KINDS
from tests.support.core.builders import Clock, Host, World, agent, fleet_of


def some_bytes(size, seed=0):
    return random.Random(seed).randbytes(size)


def content_of(data):
    return Content(hashlib.sha256(data).digest(), len(data))


def chunks_of(data):
    content = content_of(data)
    return [Chunk(content, n, data[n * CHUNK_BYTES : (n + 1) * CHUNK_BYTES]) for n in range(content.chunk_count)]


def upload(blobs, data, now):
    started = blobs.begin_upload(len(data))
    started.append(data)
    blobs.finish_upload(started, now)
    blobs.end_upload(started)
    return started.content


class FileHost(Host):
    sealed_kinds = SEALED_KINDS

    def __init__(self, name, clock, fleet, entities, folder, **options):
        self.folder, self.file_limits = folder, FilesSection()
        super().__init__(name, clock, fleet, entities, **options)

    def start(self):
        self.blobs = Blobs(self.folder, self.name, self.file_limits, 14)
        self.blobs.load()
        return super().start()

    def perform(self, actions):
        done = super().perform(actions)
        is_skipped = self.store_broken and do.split_actions(actions)[0]
        if is_skipped or not (work := [action for action in actions if isinstance(action, do.FileAction)]):
            return done
        return [*done, *self.run(*perform(self.blobs, self.name, work, self.gateway.files_in_use, self.clock.wall))]

    def owner(self, envelope):
        return InboxQueue(envelope.to) if envelope.to == self.gateway.settings.me.gid else super().owner(envelope)

    def attach(self, *files):
        """Store files, and return the header field that lists them."""
        contents = [upload(self.blobs, data, self.clock.wall) for data in files]
        return encode_files([AttachedFile(f"file{n}", content) for n, content in enumerate(contents)])

    def file(self, source, data):
        return self.blobs.read((source, content_of(data)), 0, len(data))

    def partial_files(self):
        return list(self.folder.rglob("*.part"))


class FileWorld(World):
    """alpha, beta and gamma, each with the pull clients `lead` and `other`. `lose` selects publishes to lose."""

    def __init__(self, folder, **options):
        self.clock, names = Clock(), ("alpha", "beta", "gamma")
        self.fleet = fleet_of(names)
        self.hosts = []
        for name in names:
            agents = [agent(each, name, takes="pull", transport="pull", role=each) for each in ("lead", "other")]
            self.hosts.append(FileHost(name, self.clock, self.fleet, agents, folder / name, **options))
            (folder / name).mkdir()
        self.lose = lambda _publish: False
        self.published, self.lost = [], []
        self.open()

    def route(self, sender, publish):
        self.published.append(publish)
        if not self.lose(publish):
            super().route(sender, publish)
            return
        sender.write_publish(publish)
        sender.settle_publish(publish)
        self.lost.append(sender.signed(publish))

    def count(self, kind):
        return sum(publish.envelope.kind == kind for publish in self.published)

    def lose_kind(self, *kinds):
        self.lose = lambda publish: publish.envelope.kind in kinds

    def pass_time(self, seconds):
        """Advance the clock in steps of a second, while the hosts exchange heartbeats."""
        for second in range(seconds):
            self.clock.advance(1)
            for host in self.hosts:
                host.expire()
                if second % 4 == 0 and host.gateway.link.is_open:
                    host.run(HeartbeatDue())
            self.settle()


def is_chunk(publish, *indexes):
    return publish.envelope.kind == Kind.CHUNK and Chunk.from_bytes(publish.body).index in indexes
