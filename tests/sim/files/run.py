"""Most messages have files, under the usual faults or, in some runs, none. `tests.sim.files.checker` has the checks."""

import functools

from fleettrio.config.settings import FilesSection
from tests.sim.faults import FILE_FAULTS
from tests.sim.feature import Feature
from tests.sim.files.folder import PUSH_BYTES
from tests.sim.history import TRANSFER_S
from tests.sim.run import run_features
from tests.sim.sender import LIFETIMES_S
from tests.sim.world import World

FAULTLESS_SHARE, QUOTA_SHARE, TRICKLE_SHARE, STORE_FAILURE_SHARE = 0.12, 0.25, 0.3, 0.3
TRICKLE_S = 15.0
CASES = (
    *sorted(FILE_FAULTS),
    *("empty-file", "small-file", "large-file", "shared-file", "files-quota", "file-missing", "file-corrupt"),
    *("failed-write", "store-failure", "awaited-reply", "trickle", "no-faults"),
)
"""The cases that `tests.sim.coverage` requires."""


def run_files(seed):
    world = World(seed, has_files=True)
    return run_features(world, (Files,), hosts=world.rng.choice((2, 2, 2, 3)))


class Files(Feature):
    name = "files"
    excluded_faults = frozenset({"cloned-state", "clock-skew"})  # they would put most runs in tier A

    def __init__(self, stage):
        super().__init__(stage)
        faults, rng = self.world.faults, self.world.files_rng
        if rng.random() < STORE_FAILURE_SHARE:
            faults.enabled.add("store-failure")
        if rng.random() < FAULTLESS_SHARE:
            faults.enabled.clear()
            faults.fault_counts["no-faults"] += 1

    def prepare(self):
        self.stage.sender.attachments.chance = 0.75
        if self.world.rng.random() < QUOTA_SHARE:
            host = self.world.hosts[1]
            host.folder.limits = FilesSection(message_bytes=3 * PUSH_BYTES, store_bytes=8 * PUSH_BYTES)
            self.world.history.lacked_space.add(host.name)

    def schedule(self):
        world, rng, sender = self.world, self.world.rng, self.stage.sender
        for _ in range(rng.randint(3, 8)):
            self.stage.at_random(sender.send_random)
        for _ in range(4):  # bursts between one pair reveal reordering
            source, target = rng.sample(world.hosts, 2)
            parties, at = (
                (rng.choice(source.parties), rng.choice(target.parties)),
                rng.uniform(0, self.stage.busy_s - 2),
            )
            send = rng.choice((sender.send, sender.send, sender.send_queued, sender.send_scheduled))
            for _ in range(rng.randint(1, 4)):
                world.after(at + 2 * rng.random(), functools.partial(send, *parties, rng.choice(LIFETIMES_S)))

    async def recover(self):
        if self.world.rng.random() < TRICKLE_SHARE:
            await _trickle(self.world, self.stage.sender, *self.world.rng.sample(self.world.hosts, 2))

    def touches(self, message):
        return bool(message.files) and self.world.history.was_delivered(message)


async def _trickle(world, sender, source, target):
    """Keep sending small new files, which must not postpone the repair of an earlier transfer."""
    world.faults.fault_counts["trickle"] += 1
    sender.attachments.chance, sender.attachments.sizes, sender.attachments.reuse_chance = 1.0, (20,), 0.0
    while world.now < world.history.healed_at + TRANSFER_S - TRICKLE_S:
        await sender.send(source.parties[0], target.parties[1], 15)
        await world.pass_time(TRICKLE_S)
