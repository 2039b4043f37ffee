import types

from structlog.testing import capture_logs

from fleettrio.bridge.courier import loop
from fleettrio.bridge.throttled_log import ThrottledLog


def test_job_backs_off_from_1_to_60_seconds_and_logs_an_outage_once(monkeypatch):
    def turn():
        if is_failing:
            raise OSError("disk full")
        return 0.5

    monkeypatch.setattr(loop, "time", types.SimpleNamespace(monotonic=lambda: 0))
    recoveries = []
    job = loop._Job("push", turn, ThrottledLog("test"), lambda: recoveries.append(True))
    with capture_logs() as lines:
        for longest in (2, 4, 8, 16, 32, 60, 60, 0.5, 0.5, 2):
            is_failing = longest > 1
            job.take_turn()
            assert longest / 2 <= job.due <= longest
    assert [line["log_level"] for line in lines] == ["warning", "info"]
    assert recoveries == [True]
