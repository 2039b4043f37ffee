"""Restore what has vanished from the broker under an open session, and count what waits there."""

import trio

from fleettrio._util.observe import get_logger
from fleettrio.core.model.topology import DEAD_LETTERS, REPORTED_DEAD_LETTERS, control_queue, inbox_name
from fleettrio.core.receipts.incoming import REPORT
from fleettrio.daemon.broker.port import BrokerSession, Lanes, QueueMismatch, RestoreError
from fleettrio.daemon.fleet.realm import Realm
from fleettrio.daemon.runtime.broker_survey import BrokerSurvey
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.errors import MISMATCH_FIX, PERMISSIONS_FIX, TOPOLOGY_FIX, TopologyMissing

RESTORE_S = 30.0
BROKEN_RETRY_S = 5.0
"""The interval while an administrator has something to restore, after which the bindings are still missing."""

log = get_logger("upkeep")


async def run_restores(broker: BrokerSession) -> None:
    """Keep the topology of a relay's session in place, until cancelled. Raises what the session cannot restore."""
    while True:
        await trio.sleep(RESTORE_S)
        if error := await broker.restore_topology():
            raise error


async def run_upkeep(survey: BrokerSurvey, lanes: Lanes, realm: Realm, interval_s: float) -> None:
    """Keep a host's topology in place and `survey` up to date, until cancelled. Raises `SessionLost`.

    What cannot be restored does not end the session: the host can work without the dead-letter queues, for example.
    """
    await _count(survey, lanes.control, realm)
    while True:
        done = await survey.next_round(min(interval_s, BROKEN_RETRY_S) if survey.problem else interval_s)
        errors = [await broker.restore_topology() for broker in lanes]
        _note(survey, errors[0] or errors[1])
        await _count(survey, lanes.control, realm)
        done.set()


def _note(survey: BrokerSurvey, error: RestoreError | None) -> None:
    problem = str(error) if error else ""
    if problem and problem != survey.problem:
        log.error("topology broken", reason=problem)
    if survey.problem and not problem:
        log.info("topology restored")
    survey.note_problem(problem, _fix_for(error) if error else "")


def _fix_for(error: RestoreError) -> str:
    if isinstance(error, TopologyMissing):
        return TOPOLOGY_FIX
    if isinstance(error, QueueMismatch):
        return MISMATCH_FIX
    return PERMISSIONS_FIX


async def _count(survey: BrokerSurvey, broker: BrokerSession, realm: Realm) -> None:
    if not isinstance(realm, Executor):  # the counts describe the fleet's broker, not the coordinator's
        return
    await realm.wait_until(lambda: not realm.gateway.undeclared_inboxes)
    me = realm.gateway.settings.me
    inboxes = [inbox_name(me.host, gid) for gid in (me.gid, *realm.gateway.roster.entities)]
    own = await broker.ready_counts([control_queue(me.host)[0].name, *inboxes])
    is_reporter = REPORT in realm.fleet.grants(me.host)
    dead = await broker.ready_counts([DEAD_LETTERS, REPORTED_DEAD_LETTERS] if is_reporter else [])
    survey.note_counts(sum(own.values()), unreported=dead.get(DEAD_LETTERS), reported=dead.get(REPORTED_DEAD_LETTERS))
