"""Install wheels into a folder with pip, which follows the user's settings for indexes, proxies and certificates."""

import importlib.util
import os
import re
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from fleettrio.deploy.downloads.child import DownloadError, Reporter, run_child

_OPTIONS = (
    *("--only-binary=:all:", "--no-compile", "--no-warn-conflicts", "--no-warn-script-location"),
    *("--no-user", "--prefix="),  # either setting would conflict with --target
    *("--no-input", "--disable-pip-version-check", "--no-color", "--progress-bar=off"),
)
_FORCED = {"PIP_REQUIRE_VIRTUALENV": "0", "PIP_ROOT_USER_ACTION": "ignore", "PIP_QUIET": "0", "PYTHONUNBUFFERED": "1"}
"""No environment is changed, and pip's output is needed as it appears."""
_SOURCES = re.compile(r"Looking in (?:indexes|links): (.*)")
_CAUSE = re.compile(r"after connection broken by '(.*)'")
_HINT = "check the network and the free disk space; PIP_INDEX_URL selects a mirror, and HTTPS_PROXY a proxy"


def install_wheels(folder: Path, arguments: Sequence[str], *, what: str, reporter: Reporter) -> None:
    """Run `pip install --target FOLDER ARGUMENTS`, for wheels only. `what` names them for the user.

    pip verifies the checksums that its index gives. Raise `DownloadError` on failure, after which the caller must
    discard `folder`.
    """
    if importlib.util.find_spec("pip") is None:
        raise DownloadError(
            "pip", f"cannot download {what}: {sys.executable} has no pip", "install fleettrio with its dependencies"
        )
    sources: list[str] = []
    lines: list[str] = []

    def on_line(line: str) -> None:
        if found := _SOURCES.fullmatch(line):  # pip hides passwords here
            sources.append(found[1])
            return
        if not lines:
            reporter.note(f"downloading {what} with pip from {', '.join(sources) or 'pypi.org'}")
        lines.append(line)
        reporter.progress(f"pip: {line}")

    reporter.progress("starting pip")
    try:
        folder.mkdir(parents=True, exist_ok=True)
        # Beside the target, since /tmp may be small. It also catches the files of a pip that is killed.
        with tempfile.TemporaryDirectory(prefix=".pip-", dir=folder.parent) as scratch:
            env = {"PIP_RETRIES": "1", **os.environ, **_FORCED, "TMPDIR": scratch}
            command = [sys.executable, "-P", "-m", "pip", "install", *_OPTIONS, f"--target={folder}", *arguments]
            code = run_child(command, env, on_line)
    except OSError as error:
        raise DownloadError("disk", f"cannot download {what} to {folder}: {error.strerror}", _HINT) from error
    if code:
        raise DownloadError("pip", f"pip could not download {what}: {_failure(lines) or f'exit code {code}'}", _HINT)


def _failure(lines: Sequence[str]) -> str:
    """Summarise pip's output. Without a network, its error only says that there is no such package."""
    causes = [re.sub(r"<[^>]*>[:,] ", "", found[1]) for line in lines if (found := _CAUSE.search(line))]
    errors = [line.removeprefix("ERROR: ") for line in lines if line.startswith("ERROR: ")]
    return "; ".join([*causes[-1:], *(errors[-1:] or lines[-1:])])
