"""pytest plugin for long runs: it starts the longest modules first, shows failures at once, and can resume a run.

`--journal NAME` records each report in pytest's cache as it arrives. `--resume` replays the reports of the tests that
finished, including those that failed, and runs the rest. The summary and the exit code are those of the whole run.
"""

import hashlib
import json
import subprocess
from collections import Counter, defaultdict

import pytest

DURATIONS = "fleettrio/durations"
LONGEST_FIRST = (
    "demo",
    "e2e/runs",
    "e2e/ssh",
    "faults",
    "compat",
    "e2e",
    "bench",
    "sim",
    "integration",
    "api/waiting",
    "api",
    "unit/core/test_state_",
)
"""The order of the modules that have not run here, by the start of their path below `tests`. Others come last."""


def pytest_addoption(parser):
    parser.addoption("--journal", metavar="NAME", default="tests", help="keep this run's results under NAME")
    parser.addoption("--resume", action="store_true", help="continue the journal's run, which was interrupted")


@pytest.hookimpl(trylast=True)
def pytest_configure(config):
    folder = config.cache.mkdir(config.getoption("journal"))
    if not hasattr(config, "workerinput"):  # with xdist, the controller receives every report
        config.pluginmanager.register(Recorder(config, folder))
    config.pluginmanager.register(Planner(config, folder))


def describe_source(root):
    commit, changes = (
        subprocess.run(["git", *command], cwd=root, capture_output=True).stdout
        for command in (("rev-parse", "--short=12", "HEAD"), ("diff", "HEAD"))
    )
    return commit.decode().strip() + (f" with changes {hashlib.sha256(changes).hexdigest()[:8]}" if changes else "")


class Recorder:
    """Writes the journal, the details of failures and the durations."""

    def __init__(self, config, folder):
        self._config = config
        self._reports, self._failures = folder / "reports.jsonl", folder / "failures.txt"
        self._durations = Counter()
        source, tested = describe_source(config.rootpath), folder / "source.txt"
        if config.getoption("resume"):
            if not tested.exists():
                raise pytest.UsageError("there is no run to resume")
            if tested.read_text() != source:
                raise pytest.UsageError(f"cannot resume: the run tested {tested.read_text()}, but this is {source}")
        # Workers read this copy, which stays the same if xdist replaces one of them.
        with open(folder / "earlier.jsonl", "ab" if config.getoption("resume") else "wb") as earlier:
            earlier.write(self._reports.read_bytes() if config.getoption("resume") else b"")
        self._reports.write_text("")
        self._failures.write_text("")
        tested.write_text(source)

    def pytest_report_header(self):
        return f"failures: {self._failures}"

    def pytest_runtest_logreport(self, report):
        self._durations[report.nodeid] += report.duration
        data = self._config.hook.pytest_report_to_serializable(config=self._config, report=report)
        data.pop("node", None)
        if report.failed:
            self._show(report)
        else:
            data["sections"] = []
        with open(self._reports, "a", encoding="utf-8") as file:
            file.write(json.dumps(data, default=str) + "\n")

    def _show(self, report):
        details = f"\nFAILED {report.nodeid} ({report.when})\n{report.longreprtext}\n"
        self._config.pluginmanager.get_plugin("terminalreporter").write(details, flush=True)
        with open(self._failures, "a", encoding="utf-8", errors="backslashreplace") as file:
            file.write(details + "".join(f"--- {title}\n{text}\n" for title, text in report.sections))

    def pytest_sessionfinish(self):
        self._config.cache.set(DURATIONS, self._config.cache.get(DURATIONS, {}) | self._durations)


class Planner:
    """Orders the tests, and replays those that have finished."""

    def __init__(self, config, folder):
        self._config = config
        self._finished, attempts = {}, defaultdict(list)
        for line in (folder / "earlier.jsonl").read_text().splitlines():
            data = json.loads(line)
            if isinstance(data["longrepr"], list):
                data["longrepr"] = tuple(data["longrepr"])  # the place of a skip and its reason
            if data["when"] == "setup":
                attempts[data["nodeid"]] = []
            attempts[data["nodeid"]].append(data)
            if data["when"] == "teardown" or data["outcome"] == "failed":
                self._finished[data["nodeid"]] = attempts[data["nodeid"]]

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        durations, remaining_s = self._config.cache.get(DURATIONS, {}), Counter()
        for item in items:
            if item.nodeid not in self._finished:
                remaining_s[item.path] += durations.get(item.nodeid, 0)
        # A replay tears no fixture down, so finished modules come first, as do the finished tests of a module.
        items.sort(
            key=lambda item: (
                item.path in remaining_s,
                -remaining_s[item.path],
                [not item.nodeid.replace("/release/", "/").startswith(f"tests/{start}") for start in LONGEST_FIRST],
                item.path,
                item.nodeid not in self._finished,
            )
        )

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item):
        if item.nodeid not in self._finished:
            return None
        hook = item.ihook
        hook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        for data in self._finished[item.nodeid]:
            hook.pytest_runtest_logreport(report=hook.pytest_report_from_serializable(config=self._config, data=data))
        hook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True
