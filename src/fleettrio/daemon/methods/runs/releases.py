"""Require the same release at both ends of a run, because an older end would give weaker verdicts."""

from fleettrio._util.versions import predates
from fleettrio.core.fleet.roster import HOST_OUTDATED
from fleettrio.daemon.fleet.ssh.keeper import SshLinks
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import FAILED
from fleettrio.ids import HostId


class UnknownRelease(CallError):
    """The other host may have been upgraded since its last heartbeat. Callers try again."""


def check_same_release(host: HostId, executor: Executor, links: SshLinks) -> None:
    """Raise `CallError` unless `host` is known to have this host's release."""
    roster, settings = executor.gateway.roster, executor.gateway.settings
    me, ours = settings.me.host, settings.version
    theirs = roster.peers[host].version if host in roster.peers else ""
    if host == me or theirs == ours:
        return
    if not theirs or (roster.needs_broker(host) and not roster.running_version(host, executor.clock.now().wall)):
        raise UnknownRelease(FAILED, "busy", f"{me} has yet to learn the release on {host}", "try again in a moment")
    older = me if predates(ours, theirs) else host
    hint = f"update fleettrio on {older}, and run `fleettrio restart` there"
    for link in links.views():
        if link.host == older and link.is_outdated:
            hint = f"update it with `fleettrio connect {link.ssh}` on {me}"
    text = f"fleettrio on {older} is too old: {me} has {ours} and {host} has {theirs}, but a run needs one release"
    raise CallError(FAILED, HOST_OUTDATED, text, hint)
