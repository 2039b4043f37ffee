"""Erase messages, and search the bytes of the hosts' folders for what remains."""

from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import view


def traces(secret, *hosts):
    files = (path for host in hosts for path in host.paths.state_dir.rglob("*") if path.is_file())
    return [path for path in files if secret.encode() in path.read_bytes()]


def erase(host, msg_id, token=None):
    """Return the exit code and the state of each host."""
    done = host.cli("erase", msg_id, "--json", token=token)
    return done.code, {each["host"]: each["state"] for each in done.json()["hosts"]}


def send_file(host, to, path, text="see the file"):
    return host.ok("send", to, text, "--attach", str(path), "--json").json()["messages"][0]["msg_id"]


def wait_confirmed(host, msg_id):
    wait_until("every host confirms", lambda: {each.state for each in view(host, msg_id).erased} == {"erased"})


EVERYWHERE = 0, {"alpha": "erased", "beta": "erased"}
