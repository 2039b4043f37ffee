"""The paths of a worktree that another host may name."""

MAX_PATH_BYTES = 512


def is_tree_path(path: str) -> bool:
    """Return whether `path` is a relative path that cannot leave a worktree, except through a symlink."""
    parts = path.split("/")
    return (
        path.isprintable()
        and len(path.encode("utf-8", "surrogateescape")) <= MAX_PATH_BYTES
        and all(part not in ("", ".", "..") and part.lower() != ".git" for part in parts)
    )
