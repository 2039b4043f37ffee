"""Download the packages that the tests install, so that the tests themselves need no network.

Usage: mirror.py [wheels] [conda] [git]

`wheels` has fleettrio's locked dependencies, the build requirements, py-rattler, uv, pipx, Celery and the AMQP
libraries of earlier releases. `conda` is a channel with RabbitMQ, Python and tmux from conda-forge. `git` is an
installation of the newest git there. A part is downloaded again only when what it should hold has changed.
"""

import asyncio
import contextlib
import functools
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from fleettrio._util.files import locked  # noqa: E402
from fleettrio.deploy.downloads.conda import RATTLER, local_target  # noqa: E402
from fleettrio.ssh.platforms import PYTHON  # noqa: E402
from tests.support.mirror import MIRROR, RELEASED_LIBRARIES  # noqa: E402

ENVIRONMENTS = [["rabbitmq-server 4.2.*"], [f"python {PYTHON}.*", "tmux"]]
PIP = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]


def wanted_wheels():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    needs = [*project["project"]["dependencies"], *project["build-system"]["requires"], RATTLER, "uv", "pipx"]
    needs += [need for need in project["project"]["optional-dependencies"]["bench"] if need.startswith("celery")]
    pins = re.findall(r"^[\w.-]+==\S+", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
    return {"needs": needs, "pins": pins, "released": RELEASED_LIBRARIES, "python": PYTHON}


def download_wheels(folder, wanted):
    glibc = [f"manylinux{tag}_{platform.machine()}" for tag in (*(f"_2_{n}" for n in range(28, 16, -1)), "2014")]
    platforms = [f"--platform={tag}" for tag in glibc if platform.libc_ver()[0] == "glibc"]
    download = [*PIP, "download", f"--dest={folder}", "--only-binary=:all:", f"--python-version={PYTHON}", *platforms]
    with tempfile.NamedTemporaryFile("w") as pins:
        print(*wanted["pins"], sep="\n", file=pins, flush=True)
        subprocess.run([*download, f"--constraint={pins.name}", *wanted["needs"]], check=True)
    subprocess.run([*download, "--no-deps", *wanted["released"]], check=True)


@contextlib.contextmanager
def rattler_cache():
    """Make py-rattler importable, and yield a folder for its cache."""
    with tempfile.TemporaryDirectory() as tool:
        options = ["--no-index", f"--find-links={MIRROR / 'wheels'}", "--no-compile", "--root-user-action=ignore"]
        subprocess.run([*PIP, "install", f"--target={tool}", *options, RATTLER], check=True)
        sys.path.insert(0, tool)
        yield Path(tool, "cache")


async def install_programs(folder, specs, cache):
    import rattler

    channels = os.environ.get("CONDA_CHANNELS", "conda-forge").split(",")
    records = await rattler.solve(
        channels, specs, rattler.Gateway(cache), virtual_packages=rattler.VirtualPackage.detect()
    )
    await rattler.install(records, folder, cache_dir=cache / "packages", show_progress=False)


async def copy_packages(folder, environments, cache):
    """Copy the packages with conda-forge's own index entries, so that their checksums are verified at each use."""
    import rattler.package_streaming

    target, client = local_target(), rattler.Client.default_client()
    channels, gateway = os.environ.get("CONDA_CHANNELS", "conda-forge").split(","), rattler.Gateway(cache)
    indexes = {subdir: {"packages": {}, "packages.conda": {}} for subdir in (target.subdir, "noarch")}
    for subdir in indexes:
        (folder / subdir).mkdir()
    virtual = rattler.VirtualPackage.detect()
    for specs in environments:
        for record in await rattler.solve(channels, specs, gateway, list(indexes), virtual_packages=virtual):
            section = indexes[record.subdir]["packages.conda" if record.file_name.endswith(".conda") else "packages"]
            if record.file_name not in section:
                entry = json.loads(rattler.PackageRecord.to_json(record))
                section[record.file_name] = {key: entry[key] for key in entry if key not in ("url", "channel", "fn")}
                path = folder / record.subdir / record.file_name
                await rattler.package_streaming.download_to_path(client, record.url, path)
    for subdir, index in indexes.items():
        (folder / subdir / "repodata.json").write_text(json.dumps({"info": {"subdir": subdir}, **index}))


def update(part, wanted, download):
    folder, stamp = MIRROR / part, MIRROR / f"{part}.json"
    if folder.is_dir() and stamp.exists() and json.loads(stamp.read_text()) == wanted:
        return
    print(f"set-up: downloading the tests' package mirror to {folder}", flush=True)
    stamp.unlink(missing_ok=True)
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    download(folder, wanted)
    subprocess.run(["chmod", "-R", "a+rX", folder], check=True)  # the tests' machines have another user
    stamp.write_text(json.dumps(wanted))


def main(parts):
    if not set(parts) <= {"wheels", "conda", "git"}:
        sys.exit(__doc__)
    with locked(MIRROR), contextlib.ExitStack() as stack:
        cache = functools.cache(lambda: stack.enter_context(rattler_cache()))
        MIRROR.chmod(0o755)
        update("wheels", wanted_wheels(), download_wheels)
        if "conda" in parts or not parts:
            update("conda", ENVIRONMENTS, lambda *given: asyncio.run(copy_packages(*given, cache())))
        if "git" in parts or not parts:
            update("git", ["git >=2.54"], lambda *given: asyncio.run(install_programs(*given, cache())))


if __name__ == "__main__":
    main(sys.argv[1:])
    os._exit(0)  # py-rattler can crash while the interpreter shuts down
