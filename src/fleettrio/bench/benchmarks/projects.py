"""The traffic of a second `spawn --from-here`, after one commit, as a share of the repository.

The repository has 50 MiB of random files, which do not compress. A proxy counts all bytes that either host sends to the
broker during each spawn. Each spawn runs once.
"""

import os
from collections.abc import Iterator

from fleettrio.bench.context import Context
from fleettrio.bench.results import Row, at_most, row
from fleettrio.bench.samples import Samples
from fleettrio.demo.repository import Repository
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until

_PROFILE = '[[profile]]\nname = "idle"\ncommand = ["cat"]\nruntime = "process"\ncwd = "/"\n'
_FILE_BYTES = 2**16


def measure(context: Context, size_mib: int = 50) -> Iterator[Row]:
    context.progress.step("spawn --from-here")
    broker, sent = context.broker(), [0]

    def count(data: bytes) -> bytes:
        sent[-1] += len(data)
        return data

    with (
        Proxy(broker.port, lambda to_broker: count if to_broker else bytes) as proxy,
        Fleet(broker, "laptop", "box", fleet_id="bench", more=_PROFILE, port=proxy.port) as fleet,
    ):
        laptop, repo = fleet["laptop"], Repository.create(fleet.folder / "project", "app.py", "v0\n")
        laptop.ok("host", "grant", "laptop", "manage:box")
        wait_until("box has the grant", lambda: len({each.fleet_rev for each in laptop.status().fleet.hosts}) == 1)
        for number in range(size_mib * 2**20 // _FILE_BYTES):
            (repo.folder / f"data-{number}").write_bytes(os.urandom(_FILE_BYTES))
        for version in ("v1\n", "v2\n"):
            repo.commit("lead", "app.py", version)
            sent.append(0)
            laptop.ok("spawn", "idle@box", "--from-here", cwd=repo.folder)
        _, first, second = sent
    title = f"traffic of a second spawn --from-here, as a share of a {size_mib} MiB repository"
    share = 100 * second / (size_mib * 2**20)
    notes = [f"the first spawn sent {first / 2**20:.1f} MiB, and the second {second / 2**10:.1f} KiB"]
    yield row("spawn.second", title, "%", Samples((share,)), goal=at_most(1), notes=notes)
