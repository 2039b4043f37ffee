"""Pack a folder for the other machine's `tar`."""

import os
import tarfile
from collections.abc import Iterator
from pathlib import Path

import msgspec

LAST = "complete"
"""The empty file that ends each archive. Some versions of tar accept a stream that is cut between two members."""
_BLOCK = 4096
_CHUNK = 1 << 16


class Archive(msgspec.Struct, frozen=True):
    file: Path
    size: int
    unpacked: int
    """An estimate of the disk space that its contents take."""

    def chunks(self) -> Iterator[bytes]:
        with self.file.open("rb") as file:
            while chunk := file.read(_CHUNK):
                yield chunk


def pack(folder: Path) -> Archive:
    """Write the contents of `folder` to a compressed archive beside it.

    GNU's format is used because GNU tar, bsdtar and BusyBox all read it, and none converts its names to the locale.
    """
    file, unpacked = folder.with_name(f"{folder.name}.tar.gz"), 0

    def neutral(member: tarfile.TarInfo) -> tarfile.TarInfo:
        nonlocal unpacked
        unpacked += (member.size // _BLOCK + 1) * _BLOCK
        member.mode = 0o755 if member.isdir() or member.mode & 0o100 else 0o644
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""  # tar restores them if it runs as root
        return member

    with tarfile.open(file, "w:gz", compresslevel=3, format=tarfile.GNU_FORMAT) as tar:
        for name in sorted(os.listdir(folder)):
            tar.add(folder / name, name, filter=neutral)
        last = tarfile.TarInfo(LAST)
        last.mtime = int(folder.stat().st_mtime)
        tar.addfile(last)
    return Archive(file, file.stat().st_size, unpacked)
