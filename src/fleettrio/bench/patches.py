"""Patch the code that benchmark hosts run, to measure the effect of a mechanism or to make the gate fail.

Python imports `sitecustomize` at start-up, so a folder with that module at the front of `PYTHONPATH` affects every
process of a host.
"""

from __future__ import annotations

import os
import pathlib
import secrets

from fleettrio.testing.hosts import clean_environment

__all__ = ("UNBATCHED", "patched")

UNBATCHED = "from fleettrio.runtime.tasks import publish\nassert publish.MAX_BATCH == 256\npublish.MAX_BATCH = 1\n"
"""Disable batching, so that each message is signed, committed and published individually."""


_GUARDED = """\
import os
try:
{body}
except BaseException as problem:
    print("patch:", repr(problem), flush=True)
    os._exit(70)
"""
"""Exit if the patch raises. Python would only warn, and the patch would appear to have no effect."""


def patched(folder: pathlib.Path, code: str) -> dict[str, str]:
    """Write `code` under `folder` and return the environment variables that make Python run it at start-up."""
    patch_dir = folder / f"patch-{secrets.token_hex(4)}"
    patch_dir.mkdir()
    body = "\n".join(f"    {line}" for line in code.splitlines())
    (patch_dir / "sitecustomize.py").write_text(_GUARDED.format(body=body), "utf-8")
    return {"PYTHONPATH": os.pathsep.join([str(patch_dir), clean_environment()["PYTHONPATH"]])}
