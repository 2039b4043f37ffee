"""An agent whose hooks send inputs that were recorded from a real harness."""

import contextlib
import json

from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.hooks.handler import HookMethods
from fleettrio.daemon.hooks.transcript import TranscriptWatcher
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.views.digest import Digests
from fleettrio.schema import Hook
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import running


class Session:
    def __init__(self, host, harness, recorded):
        self.host, self.gid, executor = host, host.gid("worker"), host.executor
        self._harness, self._recorded = harness, recorded
        transcripts = TranscriptWatcher(HookDeliverer(executor))
        self.hooks = HookMethods(executor, Sessions(executor), transcripts, Digests(executor))

    async def fire(self, name, **fields):
        recorded = self._recorded[name] | {"transcript_path": ""}  # the daemon would wait for that file
        hook = Hook(self._harness, json.dumps(recorded | fields).encode(), b"")
        answer = await self.hooks.hook(hook, Caller(self.gid, "worker"), Connection(pid=1, uid=1))
        return json.loads(answer.stdout or b"null")

    async def send(self, body, when):
        return (await self.host.send("worker", body.encode(), when=when))[0]

    async def answer(self, msg_id):
        (row,) = await self.host.store.lookup_inbox([(msg_id, self.gid)])
        return row.answer


@contextlib.asynccontextmanager
async def recorded_session(harness, recorded, folder):
    """Run a host with one agent of `harness`. `recorded` maps names to hook inputs."""
    worker = agent("worker", "beta", harness=harness, pid=7)
    async with running("beta", folder, MemoryBroker(), [worker], connected=False, deliver=False) as host:
        yield Session(host, harness, recorded)
