"""Operators and leads spawn agents with an initial prompt, send them messages, and stop some of them.

Invariants:
L1. An agent is launched at most once.
L2. Each request ends with a true outcome: `ready` only if the agent became ready, `failed` only if it never did, and a
    stop is `done` only if the program has ended. One that was lost stays `unknown`, because it cannot be recalled.
L3. A prompt does not fail on account of a spawn that is reported as ready, even if its sender's daemon restarts.

The prompt is a message like any other for `tests.sim.checker`.
"""

import dataclasses
import math

import msgspec

from fleettrio.core.agents.spawn import CRASHED
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.calls import Accepted
from fleettrio.core.model.requests import SpawnRequested, StopRequested
from fleettrio.core.model.rows import Spawnable, SpawnState
from fleettrio.wire.envelope import Kind, default_lifetime_ms
from tests.sim.checker import NOT_DELIVERED, TERMINAL
from tests.sim.feature import Feature
from tests.sim.history import Message, Party
from tests.sim.host import Host
from tests.sim.process import Process
from tests.sim.sessions import Port
from tests.sim.steering.agent import COMMAND
from tests.sim.tiers import Tier
from tests.support.core.builders import TRACE, gid_of, salt_of

PROFILES = tuple(Spawnable(name=name, max_agents=3, transport=name, reply="manual") for name in ("tmux", "process"))
GROUP = "crew"
"""The agents that broadcasts address. A sender cannot know which spawned agents `all` would reach."""
START_S = (0.05, 1.0, 4.0, 12.0)
LIFE_S = 20.0
"""The time after a spawn within which the agent gets its messages and may be stopped."""


@dataclasses.dataclass(eq=False)
class _Program:
    """A planned agent, and what really happened to it."""

    party: Party
    requester: Party
    prompt: Message | None = None
    requests: dict = dataclasses.field(default_factory=dict)
    """The kind of each accepted request, by its id."""
    launches: list = dataclasses.field(default_factory=list)
    """The `Host.store_number` of each launch."""
    is_running: bool = False
    ready_at: float = math.inf
    is_stop_requested: bool = False


class _LaunchingProcess(Process):
    """A step-by-step version of `fleettrio.daemon.agents.spawning`."""

    def __init__(self, host, number, **ports):
        super().__init__(host, number, launches=Port(self, self._on_action), **ports)

    def _on_action(self, action):
        step = self._launch if isinstance(action, do.Launch) else self._end
        self.schedule(self.world.short_delay(), lambda: step(action, self.host.programs[action.row.spawn_id]))

    def _is_current(self, row):
        return self.executor.gateway.spawns.rows[row.spawn_id].state is row.state

    async def _launch(self, action, program):
        row, gid = action.row, action.row.spawn_id
        if not self._is_current(row):
            return
        if row.state is SpawnState.READY:
            await self.executor.handle(ev.Adopted(gid, program.is_running))
        elif action.again and not (action.entity.target and program.is_running):
            await self._give_up(program, CRASHED)
        else:
            if not action.again:
                program.launches.append(self.host.store_number)
                program.is_running = True
                self.step()
                await self.executor.handle(ev.Launched(spawn_id=gid, target="%9", cwd="/", pid=9, started=9))
            self.schedule(self.world.rng.choice(START_S), lambda: self._become_ready(row, program))

    async def _become_ready(self, row, program):
        if not self._is_current(row):
            return
        if program.ready_at == math.inf and self.world.rng.random() < 0.1:
            await self._give_up(program, "not-ready")
        else:
            program.ready_at = min(program.ready_at, self.world.now)
            await self.executor.handle(ev.SpawnReady(row.spawn_id))

    async def _give_up(self, program, reason):
        program.is_running = False
        self.world.history.removed.add(program.party.gid)  # a start can outlast the faults
        self.step()
        await self.executor.handle(ev.SpawnFailed(program.party.gid, reason))

    async def _end(self, _, program):
        program.is_running = False
        self.step()
        await self.executor.handle(ev.AgentEnded(program.party.gid))


class _LaunchingHost(Host):
    process_type, profiles = _LaunchingProcess, PROFILES

    def __init__(self, *arguments, **others):
        super().__init__(*arguments, **others)
        self.programs = {}
        self.entities = [
            msgspec.structs.replace(one, groups=(GROUP,)) if one.takes == "push" else one for one in self.entities
        ]


def _has_row(host, msg_id):
    return bool(host.disk.execute("SELECT 1 FROM ledger WHERE msg_id = ?", (msg_id,)).fetchone())


class Spawns(Feature):
    name = "spawns"
    excluded_faults = frozenset({"cloned-state"})  # both copies of a store would start and stop its agents

    def __init__(self, stage):
        super().__init__(stage)
        self._programs = {}
        for name in stage.names:
            stage.grants[name] |= {f"spawn:{profile.name}" for profile in PROFILES}

    def host_part(self, name):
        return _LaunchingHost, {}

    def prepare(self):
        rng, hosts = self.world.rng, self.world.hosts
        self.stage.sender.group = GROUP
        for number in range(rng.randint(3, 6)):
            host, name = rng.choice(hosts), f"s{number}"
            party = Party(gid_of(name, host.name), name, host.name, is_push=True)
            host.agents[party.gid] = host.new_agent(party)
            host.agents[party.gid].reply = self.stage.sender.reply
            program = _Program(party, rng.choice(rng.choice(hosts).parties[:2]))
            self._programs[party.gid] = host.programs[party.gid] = program

    def schedule(self):
        for program in self._programs.values():
            self.stage.at_random(self._spawn, program)

    async def _spawn(self, program):
        rng, sender, party = self.world.rng, self.stage.sender, program.party
        if (process := self.stage.hosts[program.requester.host].process) is None:
            return
        lifetime_s = default_lifetime_ms(Kind.SEND) / 1000
        prompt = program.prompt = sender.record(program.requester, party, "SEND", "idle", lifetime_s)
        prompt.route = "spawn"
        is_command = getattr(self.stage.hosts[party.host].agents[party.gid], "style", "") == COMMAND
        fields = {"profile": "process" if is_command else "tmux", "name": party.name, "salt": salt_of(party.name)}
        await self._request(process, program, SpawnRequested, brief=prompt.body, brief_id=prompt.msg_id, **fields)
        for _ in range(rng.randint(0, 3)):
            self.stage.send_soon(party, LIFE_S)
        if rng.random() < 0.4:
            self.world.after(rng.uniform(0.0, LIFE_S), lambda: self._stop(program))

    async def _stop(self, program):
        process = self.stage.hosts[program.requester.host].process
        if process and not self.world.faults.is_healed:
            program.is_stop_requested = True
            await self._request(process, program, StopRequested, gid=program.party.gid)

    async def _request(self, process, program, kind, **fields):
        async def on_result(result):
            if kind is SpawnRequested and not program.prompt.send_state:
                program.prompt.send_state = "queued" if isinstance(result, Accepted) else "refused"

        async def step():
            call, msg_id = process.calls.new(), process.executor.new_msg_id()
            process.calls.callbacks[call], program.requests[msg_id] = on_result, kind
            host, sender = program.party.host, program.requester.gid
            await process.executor.handle(
                kind(call=call, sender=sender, host=host, msg_id=msg_id, trace_id=TRACE, **fields)
            )

        await process.enter(step)

    async def recover(self):
        self.world.history.removed |= {
            gid
            for gid, program in self._programs.items()
            if program.is_stop_requested
            or not program.is_running
            or set(program.launches) - {self.stage.hosts[program.party.host].store_number}
        }

    def check_expired(self):
        last = {status.msg_id: status for status in self.world.history.statuses}
        return [
            f"{code} {program.party.address}, spawned by {program.requester.address}, {problem}"
            for program in self._programs.values()
            for code, problem in self._check(program, last)
        ]

    def _check(self, program, last):
        history, counts = self.world.history, self.world.faults.fault_counts
        hosts = [self.stage.hosts[party.host] for party in (program.requester, program.party)]
        if len(set(program.launches)) < len(program.launches):
            yield "L1", f"was launched {len(program.launches)} times"
        is_cut_off = any(host.name in history.cut_off or host.store_number > 1 for host in hosts)
        for status, kind in ((last[msg_id], kind) for msg_id, kind in program.requests.items() if msg_id in last):
            is_spawn, state = kind is SpawnRequested, status.state
            counts[f"{'spawn' if is_spawn else 'stop'}-{state}"] += 1
            if state == "ready" and status.at < program.ready_at:
                yield "L2", "was reported as ready before it was"
            if state == "done" and program.is_running:
                yield "L2", "was reported as stopped but still runs"
            if state == "ready" and not program.is_stop_requested:
                prompt = last[program.prompt.msg_id]
                if prompt.reason.startswith("spawn-"):
                    yield "L3", f"is ready, but its prompt failed with {prompt.reason}"
            if self.world.tier < Tier.B or is_cut_off:
                continue
            may_be_lost = history.has_lost_control or not _has_row(hosts[1], status.msg_id)
            if state not in {"ready", "done"} | TERMINAL and not (state == "unknown" and may_be_lost):
                yield "L2", f"has a request that is still {state} ({status.reason})"
            if is_spawn and state in NOT_DELIVERED and program.is_running:
                yield "L2", f"was reported as {state} ({status.reason}) but runs"

    def touches(self, message):
        return message.to.gid in self._programs and self.world.history.was_delivered(message)
