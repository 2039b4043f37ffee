"""Diagnose a broker connection from its state and the typed cause of its last failure."""

from fleettrio.config.broker import BrokerSection
from fleettrio.core.fleet.link import BrokerLink, LinkState
from fleettrio.core.model.broker_software import LAVINMQ_SYNCS_FROM, BrokerSoftware
from fleettrio.core.model.events import CloseCause
from fleettrio.core.model.topology import OPS, REPORTED_DEAD_LETTERS
from fleettrio.daemon.broker.login import password_warning
from fleettrio.daemon.fleet.inboxes import lock_wait_s
from fleettrio.daemon.runtime.broker_survey import BrokerSurvey
from fleettrio.errors import MISMATCH_FIX, NODE_DOWN_FIX, PERMISSIONS_FIX, TOPOLOGY_FIX
from fleettrio.schema import Check

_OTHER_DAEMON_FIX = "stop the other daemon, or give this one a different host id"
_LOCK_FIX = "wait; fleettrio retries until the broker drops the earlier connection"
_LONG_LOCK_FIX = (
    "LavinMQ may still hold this host's earlier connection, and fleettrio keeps retrying; if this lasts, look for it "
    "or for another daemon with `lavinmqctl list_connections`"
)
"""LavinMQ keeps the lock of a dead connection while a write to it is blocked, which before 2.11 can take minutes."""
_WAIT_FIX = "wait a few seconds, then run `fleettrio status` again"
WAKING_S = 60.0
"""How long the network and the broker may take to return after a sleep."""
_QUEUE_FIXES = {
    "unavailable": NODE_DOWN_FIX,
    "mismatch": MISMATCH_FIX,
    "forbidden": PERMISSIONS_FIX,
    "waiting-for-lock": _LOCK_FIX,
    "owned-elsewhere": _OTHER_DAEMON_FIX,
}
"""The advice for each state of an inbox's queue other than `open`."""
_CLOSE_FIXES: dict[CloseCause, str] = {
    "": "start the broker, or correct [{section}] uris in fleettrio.toml",
    "login-refused": "correct [{section}] user and the password in its password_file",
    "queue-unavailable": NODE_DOWN_FIX,
    "queue-mismatch": MISMATCH_FIX,
    "topology-missing": TOPOLOGY_FIX,
}
"""The advice for the causes whose error carries none of its own."""


def queue_fix(state: str, software: BrokerSoftware, *, is_mailbox: bool = False) -> str:
    """Return the advice for an inbox, or for the contact's mailbox, whose queue is not `open`."""
    if state == "owned-elsewhere" and software.is_lavinmq:
        return _LONG_LOCK_FIX
    if state == "owned-elsewhere" and is_mailbox:
        return "stop the other daemon that uses this coordId"
    return _QUEUE_FIXES.get(state, "")


def version_warnings(section: str, software: BrokerSoftware) -> list[Check]:
    """Warn if the broker of the config `section` can lose messages that it has confirmed."""
    if not software.confirms_before_sync:
        return []
    detail = f"LavinMQ {software.version} confirms messages before they are on the disk, so a power cut can lose them"
    fix = f"upgrade the broker to LavinMQ {LAVINMQ_SYNCS_FROM} or later"
    return [Check(f"{section} version", True, detail, fix, "confirms-before-sync", warning=True)]


def topology_problems(section: str, survey: BrokerSurvey) -> list[Check]:
    """Return the failing check for what the broker of the config `section` lacks, if anything."""
    if survey.problem:
        return [Check(section, False, survey.problem, survey.fix, "topology-missing")]
    if survey.is_report_queue_unbound:
        detail = f"dead letters cannot be stored, because {REPORTED_DEAD_LETTERS} is not bound to {OPS}"
        return [Check(section, False, detail, TOPOLOGY_FIX, "topology-missing")]
    return []


def link_problem(
    section: str, link: BrokerLink, config: BrokerSection, down_s: float, software: BrokerSoftware
) -> Check | None:
    """Return the failing check for the connection of the config `section`, or None if it is usable.

    `down_s` is the time since this daemon started or last had a session.
    """

    def failing(reason: str, detail: str, fix: str) -> Check:
        return Check(section, False, detail, fix, reason)

    cause, settings = link.close_cause, config.settings()
    match link.state:
        case LinkState.UP | LinkState.STANDALONE:
            return None
        case LinkState.BLOCKED:
            detail = f"the broker is not accepting messages: {link.detail}"
            return failing("blocked", detail, "free memory or disk on the broker's machine")
        case LinkState.SUSPECT if config.socket:
            detail = "the broker is not responding through the ssh link"
            return failing("suspect", detail, "wait; the broker's host may have gone to sleep or lost its network")
        case LinkState.SUSPECT:
            detail = "the broker is connected but not responding"
            return failing("suspect", detail, "check whether the broker's machine has frozen")
        case _ if cause == "host-id-in-use" and down_s < (limit_s := lock_wait_s(config.heartbeat_s)):
            detail = f"an earlier connection of this host still holds its queues, for up to {limit_s - down_s:.0f} s"
            return failing("lock-pending", detail, _LOCK_FIX)
        case _ if cause == "host-id-in-use" and software.is_lavinmq:
            return failing(cause, "another connection is consuming this host's queues", _LONG_LOCK_FIX)
        case _ if cause == "host-id-in-use":
            return failing(cause, "another daemon uses this host's id and is consuming its queues", _OTHER_DAEMON_FIX)
        case _ if not link.detail:
            return failing("connecting", "not connected yet", _WAIT_FIX)
        case _ if link.has_slept and cause in ("", "host-not-found") and down_s < WAKING_S:
            return failing("connecting", "reconnecting after sleep", _WAIT_FIX)
        case _ if cause == "login-refused" and settings and (warning := password_warning(settings)):
            return failing("password-characters", link.detail, warning)
        case _:
            fix = link.close_fix or _CLOSE_FIXES.get(cause, _CLOSE_FIXES[""]).format(section=section)
            return failing(cause or "unreachable", link.detail, fix)
