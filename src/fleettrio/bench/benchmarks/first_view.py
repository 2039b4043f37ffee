"""Time the dashboard's first view in headless Chromium.

The time runs from navigation until the first frame with the host's data is painted, and excludes starting the browser
and the dashboard.
"""

from fleettrio.bench.processes import MeasurementFailed
from fleettrio.testing.dashboard import open_browser, running_dashboard
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import HostTrouble

_TIMEOUT_MS = 60_000
_STOPWATCH = """
window.painted = new Promise(resolve => new MutationObserver(() => {
  // A task that is queued from an animation frame runs after that frame is painted.
  if (document.body?.dataset.state === "live") requestAnimationFrame(() => setTimeout(() => resolve(performance.now())))
}).observe(document, {subtree: true, attributeFilter: ["data-state"]}))
"""


def time_first_views(host: Host, count: int) -> tuple[float, ...]:
    """Load the dashboard `count` times with an empty cache, and return the milliseconds until each was painted.

    Raises `MeasurementFailed`.
    """
    try:
        from playwright.sync_api import Error
    except ImportError:
        raise MeasurementFailed("Playwright is not installed; run: pip install playwright") from None
    times = []
    try:
        with open_browser() as browser, running_dashboard(host) as url:
            for _ in range(count):
                with browser.new_context() as profile:
                    page = profile.new_page()
                    page.add_init_script(_STOPWATCH)
                    page.goto(url, timeout=_TIMEOUT_MS)
                    page.wait_for_selector("body[data-state=live]", state="attached", timeout=_TIMEOUT_MS)
                    times.append(float(page.evaluate("window.painted")))
    except HostTrouble as error:
        raise MeasurementFailed(str(error)) from None
    except Error as error:
        reason = error.message.partition("\n")[0]  # the other lines quote the URL and its token
        raise MeasurementFailed(f"Chromium did not show the dashboard: {reason.partition('#')[0]}") from None
    return tuple(times)
