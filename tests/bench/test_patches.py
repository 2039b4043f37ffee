"""The patches are source in strings, so neither mypy nor a rename reaches them."""

import os
import subprocess
import sys

from benchmarks.gate.plants import PLANTS
from fleettrio.bench import patches
from fleettrio.bench.live_blocks import counting_patch


def test_patches_and_plants_find_what_they_replace(tmp_path):
    fixed_plants = ("call", "default-task", "fast", "growth", "heartbeat", "seal", "task")
    sources = [
        *(source for name, source in vars(patches).items() if name.isupper() and not name.startswith("_")),
        *(PLANTS[name].code(tmp_path, {}) for name in fixed_plants),
        counting_patch(tmp_path),
    ]
    env = os.environ | patches.patched(tmp_path, "".join(sources))
    done = subprocess.run([sys.executable, "-c", "pass"], env=env, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "")
