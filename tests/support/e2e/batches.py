"""Run batches of tasks with `send --lines` and `send --each`, and read their results."""

import contextlib
import json

from fleettrio.testing.hosts import end_process
from fleettrio.testing.waiting import BOUND_S
from tests.support.e2e.calls import call, inbox
from tests.support.e2e.responders import new_agent, responding


def ndjson(*lines):
    return b"".join(json.dumps(line).encode() + b"\n" for line in lines)


def by_line(output):
    results = [json.loads(line) for line in output.splitlines()]
    assert len({result["line"] for result in results}) == len(results)
    return {result["line"]: result for result in results}


def texts(results):
    return {line: [reply["text"] for reply in result["replies"]] for line, result in results.items()}


def reply(host, token, message, text):
    call(host, "reply", token, re=message.msg_id, body=text.encode())


@contextlib.contextmanager
def running(host, token, *arguments, given=None):
    with host.popen(*arguments, token=token) as process:
        try:
            if given is not None:
                process.stdin.write(given)
                process.stdin.close()
            yield process
        finally:
            end_process(process)


def ended(process):
    """Return the exit code and the results that have not been read yet."""
    output = process.stdout.read()
    return process.wait(BOUND_S), by_line(output)


class Job:
    """A sender on alpha, a pool of one on beta, and a file of tasks."""

    def __init__(self, fleet, folder):
        self.alpha, self.beta, self.file = fleet["alpha"], fleet["beta"], folder / "my tasks.txt"
        name, self.lead = new_agent(self.alpha, "lead")
        self.name, self.worker = new_agent(self.beta, seen_from=self.alpha, role=f"for-{name}")
        self.pool = f"role:for-{name}"
        self.command = ("send", self.pool, "--any", "--each", str(self.file))

    def run(self, text, *options):
        self.file.write_bytes(text.encode() if isinstance(text, str) else text)
        return self.alpha.cli(*self.command, *options, token=self.lead)

    @contextlib.contextmanager
    def running(self, *options):
        with self.alpha.popen(*self.command, *options, token=self.lead) as process:
            try:
                yield process
            finally:
                end_process(process)

    def working(self):
        return responding(self.beta, self.worker)

    def sent(self):
        return inbox(self.alpha, self.lead, sent=True)


def results(output):
    """Return the answer or the state of each line."""
    return {
        line["line"]: line["replies"][0]["text"] if line["replies"] else line["messages"][0]["state"]
        for line in map(json.loads, output.splitlines())
    }
