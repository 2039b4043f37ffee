"""Time the dashboard's first view in headless Chromium."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator

from fleettrio.bench.processes import MeasurementFailed
from fleettrio.testing.hosts import Host, end_process

__all__ = ("time_first_views",)

_TIMEOUT_MS = 60_000
_LOOPBACK_ONLY = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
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
        from playwright.sync_api import Error, sync_playwright
    except ImportError:
        raise MeasurementFailed("Playwright is not installed; run: pip install playwright") from None
    chromium = shutil.which("chromium") or shutil.which("chromium-browser")
    if chromium is None:
        raise MeasurementFailed("chromium is not on PATH; run: apt-get install chromium")
    times = []
    try:
        with (
            _dashboard(host) as url,
            sync_playwright() as playwright,
            playwright.chromium.launch(executable_path=chromium, args=[_LOOPBACK_ONLY]) as browser,
        ):
            for _ in range(count):
                with browser.new_context() as profile:
                    page = profile.new_page()
                    page.add_init_script(_STOPWATCH)
                    page.goto(url, timeout=_TIMEOUT_MS)
                    page.wait_for_selector("body[data-state=live]", state="attached", timeout=_TIMEOUT_MS)
                    times.append(float(page.evaluate("window.painted")))
    except Error as error:
        reason = error.message.partition("\n")[0]  # the other lines quote the URL and its token
        raise MeasurementFailed(f"Chromium did not show the dashboard: {reason.partition('#')[0]}") from None
    return tuple(times)


@contextlib.contextmanager
def _dashboard(host: Host) -> Iterator[str]:
    """Run the host's dashboard, and yield its URL."""
    with host.popen("dashboard", "--port", "0") as process:
        try:
            url = process.stdout.readline().decode().strip()
            if not url:
                raise MeasurementFailed(f"the dashboard did not start: {process.stderr.read().decode().strip()}")
            yield url
        finally:
            end_process(process)
