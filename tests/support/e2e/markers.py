"""Send a unique marker in every place that encryption must hide, and look for the markers afterwards."""

import hashlib
import secrets
from concurrent.futures import ThreadPoolExecutor

from fleettrio._util.wallclock import WallClock
from fleettrio.identity.host import import_fleet
from fleettrio.identity.keys import public_key, read_host_key
from fleettrio.identity.owner import add_host
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.fleet import DEFAULT_GRANTS
from tests.support.e2e.calls import call, take, wait_injected, wait_state
from tests.support.e2e.files import upload
from tests.support.repositories import Repo

PROFILE = '[[profile]]\nname = "sink"\ncommand = ["sh", "-c", "cat > /dev/null"]\ncwd = "/"\nruntime = "process"\n'
"""Configuration that the recipient of `exchange_markers` needs."""
PRIVATE = {"send", "claim", "path", "drift", "reply", "ask", "answer", "broadcast", "key", "prompt"}
PRIVATE_KINDS = {"SEND", "REPLY", "ASK", "ANSWER", "BROADCAST", "INJECTED", "FAILED", "OUTCOME", "RPC", "TRACED"}
"""The kinds that `exchange_markers` causes and that must be sealed."""


def marker():
    return f"marker-{secrets.token_hex(6)}"


def found_in(data, markers):
    """Return the places whose markers are in `data`."""
    return {place for place, text in markers.items() if text.encode() in data}


class MarkedFile:
    """An uploaded file with a marker in its name and throughout its contents."""

    def __init__(self, host, repeats=20_000):
        self.markers = {"file name": marker(), "file": marker()}
        data = self.markers["file"].encode() * repeats
        self.digest = hashlib.sha256(data).hexdigest()
        self.files = upload(host, data, self.markers["file name"])

    def is_revealed_by(self, data):
        """Return whether `data` has a marker or the file's hash, which would confirm a guess of its contents."""
        return bool(found_in(data, {**self.markers, "hash": self.digest})) or bytes.fromhex(self.digest) in data


def allow_spawn(fleet, owner, sender):
    """Give `sender` the grant that `exchange_markers` needs, before the daemons start."""
    key = public_key(read_host_key(sender.paths))
    add_host(owner.paths, key, DEFAULT_GRANTS | {"spawn:sink"}, WallClock(owner.env).wall())
    for host in fleet.hosts.values():
        if host is not owner:
            import_fleet(host.paths, owner.paths.fleet_file.read_bytes(), accept_owner=lambda _: True)


def exchange_markers(near, far, folder):
    """Check that each marker crosses between the hosts, and return the markers by place.

    Besides the places in `PRIVATE` there is `name`, an agent's name, which is public.
    """
    markers = {place: marker() for place in (*PRIVATE, "name")}
    data = {place: text.encode() for place, text in markers.items()}
    repo = Repo.new(folder / "project", **{markers["path"]: "one\n"})
    name, group = markers["name"], f"group-{secrets.token_hex(3)}"
    lead = call(near, "attach", name=f"lead-{group}", cwd=repo.cwd).token
    worker = call(far, "attach", name=name, cwd=repo.cwd, groups=[group]).token
    address = f"{name}@{far.name}"
    wait_until("both are listed", lambda: near.agent(address) and far.agent(f"lead-{group}@{near.name}"))

    def send(body, **fields):
        request = {"to": [address], "body": body, "cwd": repo.cwd, "paths": [markers["path"]], **fields}
        return call(near, "send", lead, **request).messages[0].msg_id

    def receive(host, token, place):
        (message,) = take(host, token)
        assert message.body == data[place]
        return message

    dropped, task = send(b"outdated", on_stale="drop"), send(data["send"], claim=markers["claim"])
    repo.commit(1, markers["drift"], **{markers["path"]: "two\n"})
    assert markers["path"] in receive(far, worker, "send").stale
    assert markers["drift"] in wait_state(near, task, "drained").stale
    assert markers["path"] in wait_state(near, dropped, "failed").detail
    assert markers["claim"] in [claim.key for claim in call(near, "claims").claims]

    def has_remote_note():
        traced = call(near, "trace", id=dropped, local=False)
        return any(one.host == far.name and markers["path"] in one.detail for one in traced.messages)

    wait_until("the trace has the recipient's drift note", has_remote_note)

    with near.client(lead) as listening, ThreadPoolExecutor() as pool:
        listening.call("pull", {"listen": True})
        asking = pool.submit(call, far, "ask", worker, to=f"lead-{group}@{near.name}", body=data["ask"])
        call(near, "answer", lead, id=receive(near, lead, "ask").msg_id, body=data["answer"])
        assert [answer.body for answer in asking.result().answers] == [data["answer"]]
    call(far, "reply", worker, re=task, body=data["reply"])
    receive(near, lead, "reply")

    call(near, "broadcast", group=group, body=data["broadcast"])
    wait_until("the broadcast arrives", lambda: data["broadcast"] in [message.body for message in take(far, worker)])

    assert call(near, "claim", key=f"{far.name}:{markers['key']}").granted
    assert markers["key"] in [claim.key for claim in call(near, "claims", host=far.name).claims]

    prompt = call(near, "spawn", profile="sink", host=far.name, brief=data["prompt"]).brief
    wait_injected(near, prompt)
    assert call(far, "body", id=prompt).body == data["prompt"]
    return markers
