"""The child process of `conda.py`: choose, download, verify and unpack packages with py-rattler.

Its argument is a JSON request, and it prints one JSON event per line. It imports nothing from fleettrio.
"""

import asyncio
import contextlib
import hashlib
import json
import os
import re
import resource
import shutil
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, NoReturn
from urllib.parse import unquote, urlsplit

_ANSWER_LIMIT_S = 20
_INDEX_LIMIT_S = 600
_STALL_LIMIT_S = 60
_REPORT_S = 0.2
_OPEN_FILES = 4096
"""py-rattler unpacks many files at once, and macOS allows 256 by default."""


def _report(*event: object) -> None:
    print(json.dumps(event), flush=True)


def _public(text: str) -> str:
    """Remove passwords and conda's tokens from the URLs in `text`."""
    return re.sub(r"(?<=://)[^/\s]*@|/t/[^/\s]+(?=/)", "", text)


def _fail(reason: str, problem: str) -> NoReturn:
    _report("failed", reason, _public(" ".join(problem.split())))
    os._exit(1)


@contextlib.contextmanager
def _failing_as(reason: str, subject: str) -> Iterator[None]:
    """End the process if the block fails. py-rattler's exceptions have no common base class."""
    try:
        yield
    except Exception as error:
        is_local = isinstance(error, OSError) and error.errno is not None and reason == "transfer"
        kind = "no-package" if type(error).__name__ == "SolverError" else "disk" if is_local else reason
        _fail(kind, f"{subject}: {str(error) or 'no answer'}")
        raise


async def choose(rattler: Any, client: Any, request: dict[str, Any]) -> list[Any]:
    """Return the records of the requested packages and their dependencies."""
    names = [name.strip() for name in os.environ.get("CONDA_CHANNELS", "").split(",") if name.strip()]
    with _failing_as("index", "CONDA_CHANNELS"):
        channels = [rattler.Channel(name) for name in names or ["conda-forge"]]
    urls = [channel.base_url for channel in channels]
    _report("step", f"reading the index of {_public(', '.join(urls))}")
    for url in urls:  # an index may take minutes, so a small file shows whether a firewall drops the connection
        probe = asyncio.ensure_future(rattler.package_streaming.download_bytes(client, f"{url}notices.json"))
        if not (await asyncio.wait([probe], timeout=_ANSWER_LIMIT_S))[0]:
            _fail("index", f"{url} did not answer within {_ANSWER_LIMIT_S} s")
        probe.exception()  # any answer will do, and the solver explains other errors
    virtual = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0"))
        for name, version in request["virtual_packages"].items()
    ]
    with _failing_as("index", ", ".join(urls)):
        solving = rattler.solve(
            channels,
            request["specs"],
            gateway=rattler.Gateway(cache_dir=Path(request["scratch"], "cache", "index"), client=client),
            platforms=[request["subdir"], "noarch"],
            virtual_packages=virtual,
        )
        return list(await asyncio.wait_for(solving, _INDEX_LIMIT_S))


class _Counter:
    """Writes to a file, and notes how much has arrived and when."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self.size, self.written_at = file, 0, time.monotonic()

    def write(self, data: bytes) -> int:
        self.size, self.written_at = self.size + len(data), time.monotonic()
        return self._file.write(data)


async def download(rattler: Any, client: Any, records: list[Any], folder: Path) -> list[Path]:
    """Download the packages to `folder` and verify them, which py-rattler does not do for a channel on a disk."""
    done, total = 0, sum(record.size or 0 for record in records)
    source = ", ".join(sorted({_public(record.url).rsplit("/", 2)[0] for record in records}))
    _report("plan", len(records), total, source)
    paths = [folder / Path(record.file_name).name for record in records]
    for record, path in zip(records, paths, strict=True):
        with _failing_as("transfer", record.url), path.open("w+b") as file:
            counter = _Counter(file)
            if record.url.startswith("file:"):
                with Path(unquote(urlsplit(record.url).path)).open("rb") as original:  # noqa: ASYNC230 - the only task
                    shutil.copyfileobj(original, counter)
            else:
                task = asyncio.ensure_future(rattler.package_streaming.download_to_writer(client, record.url, counter))
                while not (await asyncio.wait([task], timeout=_REPORT_S))[0]:
                    _report("downloaded", done + counter.size, total)
                    if time.monotonic() - counter.written_at > _STALL_LIMIT_S:
                        _fail("transfer", f"{record.url} sent nothing for {_STALL_LIMIT_S} s")
                task.result()
            file.seek(0)
            if hashlib.file_digest(file, "sha256").digest() != record.sha256:
                _fail("checksum", f"{record.url} does not have the SHA-256 checksum that the channel's index gives")
        done += counter.size
        _report("downloaded", done, total)
    return paths


async def _install(request: dict[str, Any]) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < _OPEN_FILES:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, _OPEN_FILES), hard))
    scratch = Path(request["scratch"])
    sys.path.insert(0, str(scratch / "tool"))
    import rattler.package_streaming  # type: ignore[import-not-found]

    client = rattler.Client.default_client(max_retries=1)
    records = await choose(rattler, client, request)
    for record, path in zip(records, await download(rattler, client, records, scratch), strict=True):
        record.url = path.as_uri()
    _report("step", f"unpacking {len(records)} packages")
    with _failing_as("unpack", "unpacking failed"):
        await rattler.install(
            records,
            scratch / "prefix",
            cache_dir=scratch / "cache" / "packages",
            platform=rattler.Subdir(request["subdir"]),
            alternative_target_prefix=request["final_prefix"],
            execute_link_scripts=False,
            show_progress=False,
        )
    os._exit(0)  # py-rattler can crash while the interpreter shuts down


if __name__ == "__main__":
    asyncio.run(_install(json.loads(sys.argv[1])))
