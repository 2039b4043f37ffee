"""Download the programs that the demo needs and this machine lacks."""

from __future__ import annotations

import os
import shutil
from collections.abc import Collection

from fleettrio.demo.narrate import Narrator
from fleettrio.deploy.broker.download import ensure_rabbitmq
from fleettrio.deploy.broker.installation import own_prefix
from fleettrio.deploy.downloads.child import DownloadError, Reporter
from fleettrio.deploy.downloads.conda import install_packages, local_target
from fleettrio.transports.text.sanitise import one_line

__all__ = ("ensure_programs",)

_NOTE_LIMIT, _PROGRESS_LIMIT = 1000, 72


def ensure_programs(names: Collection[str], narrator: Narrator) -> None:
    """Provide those of `rabbitmq` and `tmux` that `names` has. A downloaded tmux is added to this process's PATH."""
    reporter = Reporter(
        lambda text: narrator.plain(one_line(text, _NOTE_LIMIT)),
        lambda text: narrator.show(one_line(text, _PROGRESS_LIMIT)),
    )
    if "rabbitmq" in names:
        ensure_rabbitmq(reporter)
    if "tmux" in names and not shutil.which("tmux"):
        prefix = own_prefix().with_name("tmux")
        reporter.note(f"tmux is not on the PATH; the demo uses its own in {prefix}")
        try:
            install_packages(prefix, ["tmux"], local_target(), what="tmux", reporter=reporter)
        except DownloadError as error:
            manual = "install tmux yourself: `sudo apt-get install tmux` or `brew install tmux`"
            raise error.offering(manual) from error
        os.environ["PATH"] = os.pathsep.join([*os.get_exec_path(), str(prefix / "bin")])
