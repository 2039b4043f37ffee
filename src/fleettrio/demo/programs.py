"""Download the programs that the demo needs and this machine lacks."""

import os
import shutil
from collections.abc import Collection

from fleettrio.demo.narrate import Narrator
from fleettrio.deploy.broker.download import ensure_rabbitmq
from fleettrio.deploy.downloads.child import Reporter
from fleettrio.deploy.downloads.tmux import ensure_tmux
from fleettrio.transports.text.sanitise import one_line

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
        os.environ["PATH"] = os.pathsep.join([*os.get_exec_path(), os.path.dirname(ensure_tmux(reporter))])
