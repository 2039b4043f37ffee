"""Name the project and the branch that a folder belongs to, from the repository's files alone."""

import os
from pathlib import Path

from fleettrio.daemon.git.files import FingerprintError, read_regular_file
from fleettrio.daemon.git.unsaved import read_link
from fleettrio.git.safety import find_worktree_root
from fleettrio.wire.selectors import PROJECT_CHARS


def project_and_branch(folder: str, projects: Path) -> tuple[str, str]:
    """Return the name of the main worktree, and the branch unless HEAD is detached. Blocks on disk I/O.

    A repository in `projects` is one that this host keeps, and has the project's id in its name.
    """
    if (top := find_worktree_root(folder)) is None:
        return "", ""
    own = read_link(Path(top, ".git"), "gitdir: ") or Path(top, ".git")
    common = read_link(own / "commondir") or own
    main = common.parent if common.name == ".git" else Path(top)
    name = main.name[: -PROJECT_CHARS - 1] if main.parent == Path(os.path.realpath(projects)) else main.name
    try:
        head = read_regular_file(str(own / "HEAD")).decode(errors="replace").strip()
    except OSError, FingerprintError:
        head = ""
    is_named = head.startswith("ref: refs/heads/") and not head.endswith("/.invalid")  # as with reftable
    return name, head.removeprefix("ref: refs/heads/") if is_named else ""
