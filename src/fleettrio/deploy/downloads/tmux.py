"""Download tmux from conda-forge, without root, for a machine that has none."""

import shutil
from pathlib import Path

from fleettrio.deploy.downloads.child import DownloadError, Reporter
from fleettrio.deploy.downloads.conda import install_packages, local_target
from fleettrio.panes.tmux_program import downloaded_prefix, tmux_program


def ensure_tmux(reporter: Reporter) -> str:
    """Return the path of tmux, after downloading it if necessary. May raise `DownloadError`."""
    if found := shutil.which(tmux_program()):
        return found
    prefix = Path(downloaded_prefix())
    try:
        target = local_target()
        reporter.note(f"tmux is not installed; installing it in {prefix}, once")
        install_packages(prefix, ["tmux"], target, what="tmux", reporter=reporter)
    except DownloadError as error:
        raise error.offering("install tmux yourself: `sudo apt-get install tmux` or `brew install tmux`") from error
    if found := shutil.which(tmux_program()):
        return found
    raise DownloadError("disk", f"{prefix} has no tmux that can run", "delete it, then run this command again")
