"""The copies that migrations, restores and repairs keep beside the store. Only the operator deletes them."""

from pathlib import Path

from fleettrio._util.files import entries_of
from fleettrio._util.phrases import name_list
from fleettrio._util.sizes import format_size


def copies_of(store: Path) -> list[Path]:
    """List the copies, with their journals. May raise `OSError`."""
    return [path for suffix in ("v*", "replaced-*") for path in entries_of(store.parent, f"{store.name}.{suffix}")]


def describe_copies(store: Path) -> str:
    """Say which copies there are, and how much room they take, or return "" if there is none. May raise `OSError`."""
    copies = copies_of(store)
    if not copies:
        return ""
    size = format_size(sum(copy.lstat().st_size for copy in copies))
    names = name_list([copy.name for copy in copies])
    return f"earlier copies of the store take {size} in {store.parent}: {names}; delete those that you no longer need"
