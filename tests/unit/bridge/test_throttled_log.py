from structlog.testing import capture_logs

from fleettrio.bridge.throttled_log import ThrottledLog


def test_repeats_and_floods_are_counted_instead_of_logged():
    now = 0
    log = ThrottledLog("test", lambda: now)
    with capture_logs() as lines:
        for number in (0, 0, 0, *range(1, 100)):
            log.warning("failed", error=str(number))
        now = 600
        log.warning("failed", error="0")
    assert [int(line["error"]) for line in lines] == [*range(20), 0]
    assert [line["suppressed"] for line in lines if "suppressed" in line] == [2, 80]
