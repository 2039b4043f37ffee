"""Make a commit on which any check that tests the project's own sources must fail."""

import functools
import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from typing import IO

from fleettrio.runs.audit.names import BUILD, configures, is_source, is_test
from fleettrio.runs.audit.recipe import Recipe
from fleettrio.runs.audit.trees import Blobs, Tree, derive
from fleettrio.runs.git.objects import Objects

_BROKEN = ") fleettrio broke this file to see whether the check can fail <?php ) ?> <script>)</script>\n"
"""PHP and component files ignore what is outside their tags. A script without a shebang goes to the shell, or fails."""
_NOT_PRODUCT = re.compile(r"(^|/)(\.|(noxfile|conanfile|hatch_build|pdm_build)\.py\Z)|^docs?/")


def break_sources(objects: Objects, base: str, commands: Sequence[str], folder: str) -> str:
    """Return `base` with a syntax error in each source file of the product, or "" if it has none.

    `commands` are the shell lines of the check and of set-up, which run in `folder`.
    """
    git = objects.git
    with tempfile.TemporaryFile() as spool:
        recipe = Recipe(Tree(Blobs(git, spool), base), commands, folder)
    blob = git("hash-object", "-w", "--stdin", data=_BROKEN)
    with tempfile.TemporaryFile() as listing, tempfile.TemporaryFile() as entries:
        git.copy("ls-tree", "-rz", base, into=listing)
        for row in _rows(listing):
            path = row.partition("\t")[2]
            program = row.startswith("100755") and "." not in path.rpartition("/")[2]
            if row.startswith("100") and (program or is_source(path)) and _is_product(path, recipe):
                entries.write(os.fsencode(f"{row[:6]} {blob}\t{path}\0"))
        if not entries.tell():
            return ""
        entries.seek(0)
        return derive(objects, base, entries, "Break the sources, to see whether the check can fail")


def _is_product(path: str, recipe: Recipe) -> bool:
    if path in recipe.scripts or _NOT_PRODUCT.search(path) or BUILD.search(path):
        return False
    return not is_test(path) and not configures(path, recipe.tools)


def _rows(listing: IO[bytes]) -> Iterator[str]:
    listing.seek(0)
    rest = b""
    for chunk in iter(functools.partial(listing.read, 65_536), b""):
        *rows, rest = (rest + chunk).split(b"\0")
        yield from map(os.fsdecode, rows)
