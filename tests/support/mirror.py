"""The local package mirror, which `make mirror` downloads. `FLEETTRIO_TEST_MIRROR` moves it from `.mirror`."""

import os
import zipfile
from pathlib import Path

MIRROR = Path(os.environ.get("FLEETTRIO_TEST_MIRROR") or Path(__file__).parents[2] / ".mirror").resolve()
RELEASED_LIBRARIES = ["aiormq==7.2.4", "pamqp==4.0.1", "trio-asyncio==0.16.0"]
"""The dependencies of 0.1 to 0.6 that differ from the locked ones."""


def unpack_wheel(pinned, folder):
    """Install the pure-Python package `NAME==VERSION` in `folder`, without the second that pip takes to start."""
    name, version = pinned.split("==")
    wheel = MIRROR / f"wheels/{name.replace('-', '_')}-{version}-py3-none-any.whl"
    assert wheel.exists(), f"{wheel} is missing: run `make mirror`"
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder)


def mirror_variables(*, conda=True):
    """Return the variables that confine pip, pipx, uv and py-rattler to the mirror, which they read as files.

    Without `conda`, only the wheels are needed, and the channel is one that does not exist.
    """
    for part in ("wheels", "conda") if conda else ("wheels",):
        assert (MIRROR / f"{part}.json").exists(), f"{MIRROR / part} is missing: run `make mirror`"
    wheels, nowhere = (MIRROR / "wheels").as_uri(), (MIRROR / "nothing").as_uri()
    return {
        "PIP_CONFIG_FILE": os.devnull,
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": wheels,
        "UV_NO_CONFIG": "1",
        "UV_OFFLINE": "1",
        "UV_FIND_LINKS": wheels,
        "UV_PYTHON_DOWNLOADS": "never",
        "CONDA_CHANNELS": (MIRROR / "conda").as_uri() if conda else nowhere,
    }
