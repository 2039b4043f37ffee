import contextlib
import json
import os
import subprocess
import sys

import pytest
import structlog

from fleettrio._util.logfile import MAX_BYTES, MAX_TRACKED, RepeatCollapser, RotatingFile
from fleettrio._util.observe import set_up_log
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import ConfigError


def test_log_is_rotated_and_followers_move_with_it(tmp_path):
    path = tmp_path / "daemon.log"
    with path.open("ab", buffering=0) as stderr, contextlib.closing(RotatingFile(path, [stderr.fileno()], 4)) as log:
        for number in range(10):
            log.write(f"{number}\n")
        stderr.write(b"traceback\n")
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {
        "daemon.log": "8\n9\ntraceback\n",
        "daemon.log.1": "6\n7\n",
        "daemon.log.2": "4\n5\n",
    }
    assert path.stat().st_mode & 0o777 == 0o600


def test_deleted_log_is_created_again(tmp_path):
    with contextlib.closing(RotatingFile(tmp_path / "log")) as log:
        os.unlink(tmp_path / "log")
        log.write("line\n")
    assert (tmp_path / "log").read_text() == "line\n"


def test_broken_pipe_neither_raises_nor_is_rotated(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    with contextlib.closing(RotatingFile(tmp_path / "pipe", max_bytes=0)) as log:
        os.close(reader)
        log.write("line\n")
    assert [file.is_fifo() for file in tmp_path.iterdir()] == [True]


def test_log_file_that_cannot_be_opened_is_a_configuration_error(tmp_path):
    with pytest.raises(ConfigError, match=r"log\.file"):
        set_up_log(file=str(tmp_path / "missing" / "log"))


class Log:
    def __init__(self):
        self.now, self.lines = 0.0, []
        self._collapse = RepeatCollapser(structlog.processors.JSONRenderer(), lambda: self.now)

    def __call__(self, level, event, **fields):
        with contextlib.suppress(structlog.DropEvent):
            text = self._collapse(None, level, {"level": level, "event": event, "timestamp": self.now, **fields})
            self.lines += map(json.loads, text.splitlines())


def test_repeated_warning_is_logged_once_a_minute_with_its_count():
    log = Log()
    for second in range(85):
        log.now = second
        log("warning", "session lost", epoch=log.now, reason="refused")
    log.now = 200
    log("info", "session open")
    found = [(line["timestamp"], line.get("repeated")) for line in log.lines]
    assert found == [(0, None), (59, 59), (60, None), (84, 24), (200, None)]


def test_different_warnings_and_information_are_never_collapsed():
    log = Log()
    for number in range(2 * MAX_TRACKED):
        log("warning", "refused", msg_id=number)
        log("info", "delivered")
    assert len(log.lines) == 4 * MAX_TRACKED


SERVICES = {
    "courier.log": """
from fleettrio.cli.bridge import courier
courier.run_courier = lambda *_: courier.structlog.get_logger().warning("event")
courier.run.callback((), None, True, False)
""",
    "broker/supervisor.log": """
from fleettrio.cli.admin.managed_broker import run
from fleettrio.deploy.broker.supervisor import Supervisor
Supervisor.run = lambda self, **_: self._log("event")
run.callback(False)
""",
}


@pytest.mark.parametrize("name", SERVICES)
def test_log_of_another_service_is_rotated(tmp_path, name):
    env = os.environ | {"FLEETTRIO_HOME": str(tmp_path)}
    (path := resolve_paths(env).state_dir / name).parent.mkdir(parents=True)
    with path.open("ab") as log:
        log.truncate(MAX_BYTES)
        subprocess.run([sys.executable, "-c", SERVICES[name]], env=env, stderr=log, check=True)
    assert (path.with_suffix(".log.1").stat().st_size, "event" in path.read_text()) == (MAX_BYTES, True)
