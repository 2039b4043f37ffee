"""For destructive commands, a name without a host refers only to a local agent."""

from pathlib import Path

import pytest

from fleettrio import schema
from fleettrio.config.paths import Paths
from fleettrio.core.model.rows import PeerEntity
from fleettrio.daemon.methods.admin.pause import PauseMethods
from fleettrio.daemon.methods.agents.attach import AttachMethods
from fleettrio.daemon.socket.auth.callers import Caller, TokenUse
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.ids import HostId
from fleettrio.schema.pauses import Pause
from fleettrio.transports.environments import Environments
from tests.support.api.callers import spawn_methods
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import gid_of
from tests.support.runtime_host import running

CONNECTION = Connection(pid=1, uid=0)


@pytest.mark.parametrize("command", ["stop", "pause", "resume", "detach"])
async def test_bare_name_never_targets_a_remote_agent(tmp_path: Path, command: str) -> None:
    async with running("alpha", tmp_path, MemoryBroker(), [], connected=False) as shell:
        twin = PeerEntity(gid=gid_of("twin", "beta"), host=HostId("beta"), name="twin")
        shell.gateway.roster.remote_entities[twin.gid] = twin
        operator = Caller(shell.gid("human"), "human", True)
        environments = Environments(Paths(tmp_path, tmp_path, tmp_path), {})
        requests: dict[str, tuple[Handler, object]] = {
            "stop": (spawn_methods(shell).stop, schema.Stop("twin")),
            "pause": (PauseMethods(shell.executor).pause, Pause(target="twin")),
            "resume": (PauseMethods(shell.executor).resume, Pause(target="twin")),
            "detach": (AttachMethods(shell.executor, TokenUse(), environments).detach, schema.Detach("twin", True)),
        }
        method, params = requests[command]
        with pytest.raises(CallError) as refused:
            await method(params, operator, CONNECTION)
        assert (refused.value.exit_code, "twin@beta" in refused.value.hint) == (3, True)
