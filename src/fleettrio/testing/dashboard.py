"""Run a host's dashboard, and drive it in the system's Chromium. Needs Playwright."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from typing import TYPE_CHECKING

from fleettrio.testing.hosts import Host, end_process
from fleettrio.testing.waiting import HostTrouble

if TYPE_CHECKING:
    from playwright.sync_api import Browser

__all__ = ("open_browser", "running_dashboard")

_LOOPBACK_ONLY = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"


@contextlib.contextmanager
def running_dashboard(host: Host, port: int = 0) -> Iterator[str]:
    """Run the dashboard as the operator, and yield its link. Raise `HostTrouble` if it fails or logs an error."""
    with host.popen("dashboard", "--port", str(port)) as process:
        try:
            if url := process.stdout.readline().decode().strip():
                yield url
        finally:
            code = end_process(process)
        errors = process.stderr.read().decode()
        if code or not url or "Traceback" in errors:
            raise HostTrouble(f"the dashboard on {host.name} exited with code {code}:\n{errors}")


@contextlib.contextmanager
def open_browser(*preferred: str) -> Iterator[Browser]:
    """Start a headless Chromium that can reach only loopback. Raise `HostTrouble` if it is not installed.

    The `preferred` programs are tried before the full browser.
    """
    from playwright.sync_api import sync_playwright

    chromium = next(filter(None, map(shutil.which, (*preferred, "chromium", "chromium-browser"))), None)
    if chromium is None:
        raise HostTrouble("chromium is not on PATH; run: apt-get install chromium")
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=chromium, args=[_LOOPBACK_ONLY]) as browser,
    ):
        yield browser
