"""Check the attachments of a run. `tests.sim.checker` covers the outcomes and the order of their messages.

F1. When an agent or client sees a message, its host has every file, byte for byte.
F2. Once faults have stopped, no transfer stalls: each message is delivered or has an outcome soon.
F3. A message fails because of its files only if that fault really occurred.
F4. Without faults a chunk is sent once per message, and after faults have stopped at most twice.
F5. No partial file, quota or transfer state is left behind.
"""

from collections import Counter, defaultdict

from tests.sim.checker import ACCEPTED, DEFERRED, TERMINAL
from tests.sim.files.folder import PUSH_BYTES
from tests.sim.history import TRANSFER_S
from tests.sim.tiers import Tier
from tests.sim.world import QUIET_S

POLL_S = 5.0


async def settle(world):
    """Give the transfers up to `TRANSFER_S` since the faults stopped, check F2 and mark the run as settled."""
    history = world.history
    while (stalled := _outstanding(world)) and world.now < history.healed_at + TRANSFER_S:
        await world.pass_time(POLL_S)
    history.settled_at = world.now
    if world.tier >= Tier.B:
        history.file_violations += [f"F5 {one}" for folder in world.folders for one in _check_abandoned(world, folder)]
    if world.tier is Tier.C:
        history.file_violations += [f"F2 {one.name} is still waiting for its files" for one in stalled if one.files]


def _outstanding(world):
    """Return the accepted messages that should still be delivered, in a run with files."""
    history = world.history
    if not world.has_files:
        return []
    delivered = {one.number for one in (*history.injections, *history.pulls)} | history.fetched
    states = {status.msg_id: status.state for status in history.statuses}
    for host in world.hosts if history.has_lost_control else ():  # a lost receipt is replaced only after the expiry
        states |= dict(host.disk.execute("SELECT msg_id, state FROM ledger WHERE state IN ('failed', 'unconfirmed')"))
    return [
        message
        for message in history.messages.values()
        if message.send_state in ACCEPTED | DEFERRED
        and message.number not in delivered | history.dropped
        and states.get(message.msg_id) not in TERMINAL
        and message.expires_at > world.now + POLL_S
        and history.cut_off.isdisjoint((message.sender.host, message.to.host))
        and not (message.was_cancelled or message.was_superseded)
    ]


def _check_abandoned(world, folder):
    """Check that no large partial file outlives its messages. Small ones may be stored ahead of a message."""
    host = folder.host
    if host.process is None or host.process.number > 1 or world.history.had_fault("store failure", host.name):
        return  # a crash may come between an outcome and the deletion, which is then left to the daily pruning
    wanted = {content.digest.hex() for _, content in host.process.executor.gateway.files_in_use()}
    for path in folder.list("*.part"):
        digest, size = path.stem.split("-")
        if int(size) > PUSH_BYTES and digest not in wanted:
            yield f"{host.name} keeps a partial file that no message needs"


def find_file_violations(world):
    """Describe every violation. Call this only after all deadlines have passed."""
    violations = [*world.history.file_violations]
    if world.tier is Tier.C:
        violations += [f"F3 {problem}" for problem in _check_failures(world)]
        violations += [f"F4 {problem}" for problem in _check_repeats(world)]
    if world.has_files:
        violations += [f"F5 {problem}" for host in world.hosts if host.process for problem in _check_clean(host)]
    return violations


def _check_failures(world):
    history = world.history
    messages = {message.msg_id: message for message in history.messages.values()}
    stores = {host.name: host.store_number for host in world.hosts}
    for status in history.statuses:
        message, reason = messages.get(status.msg_id), status.reason
        if message is None or status.state != "failed" or "file" not in reason:
            continue
        world.faults.fault_counts[reason] += 1
        if reason == "files-quota":
            is_true = message.to.host in history.lacked_space or (message.route == "any" and history.lacked_space)
        else:
            is_true = any((message.sender.host, content, reason) in history.spoiled for content in message.files)
            is_true |= reason == "file-missing" and message.store != stores[message.sender.host]  # it was restored
        if not is_true:
            yield f"{message.name} failed with {reason} without a cause"


def _check_repeats(world):
    history, attempts, copies = world.history, Counter(), Counter()
    recipients = defaultdict(set)
    for status in history.statuses:
        recipients[status.msg_id].add(status.gid)
    for message in history.messages.values():
        for content in message.files:
            attempts[message.sender.host, content.digest] += len(recipients[message.msg_id]) + len(message.retries)
    has_faults = bool(world.faults.enabled)
    for (host, digest, index), times in world.wiretap.chunks.items():
        copies[host, digest, index] = sum(not has_faults or at > history.healed_at + QUIET_S for at in times.values())
    for (host, digest, index), count in copies.items():
        if count > attempts[host, digest] * (2 if has_faults else 1):
            yield f"{host} sent chunk {index} of a file {count} times for {attempts[host, digest]} messages"


def _check_clean(host):
    files, blobs = host.process.executor.gateway.files, host.process.files.blobs
    for part in (files.sender, files.receiver):
        for name, value in vars(part).items():
            if isinstance(value, dict | set) and not name.endswith("handlers") and _has_entries(value):
                yield f"{host.name} keeps {type(part).__name__}.{name}"
    if left := [path for path in host.folder.list() if path.suffix == ".part" or path.parent.name == "uploads"]:
        yield f"{host.name} keeps {len(left)} partial files"
    stored = sum(max(1, int(path.stem.split("-")[1])) for path in host.folder.list("received/*/*"))
    if (counted := blobs.usage.total() - blobs.usage[host.name]) != stored:
        yield f"{host.name} counts {counted} bytes towards its quota but stores {stored}"


def _has_entries(collection):
    """Ignore empty entries per host, whose number is bounded by the fleet."""
    return any(value != {} for value in collection.values()) if isinstance(collection, dict) else bool(collection)
