"""The managed broker's data folder: which RabbitMQ can open it, and how to set it aside.

fleettrio's own files in that folder describe the database, so they are moved or deleted together with it.
"""

import contextlib
import itertools
import re
import shutil
import time
from pathlib import Path

from fleettrio._util.files import entries_of, is_folder, sync_folder
from fleettrio.deploy.broker.installation import BrokerNodeError
from fleettrio.deploy.broker.settings import BrokerFiles
from fleettrio.identity.private_files import read_private, write_private

_REFUSALS = re.compile(
    "disabled_required_feature_flag|incompatible_feature_flags|schema_integrity_check_failed|version_not_available"
)
"""The errors with which RabbitMQ declines a database of another version."""


class DataRefused(BrokerNodeError):
    """The installed RabbitMQ cannot open the database."""

    def __init__(self, files: BrokerFiles, installed: str) -> None:
        written_by = _read(files, "version")
        writer = f"RabbitMQ {written_by}" if written_by else "another version"
        super().__init__(
            f"RabbitMQ {installed or 'as installed'} cannot open the managed broker's data, which {writer} wrote",
            hint="run `fleettrio broker rebuild`, which keeps every host's login but not the queued messages; "
            f"or install {written_by or 'that version'} again",
        )


def has_database(files: BrokerFiles) -> bool:
    """Return whether the node has a database whose first start has finished."""
    return bool(_database_folders(files)) and not (files.data_folder / "first-start").exists()


def prepare_database(files: BrokerFiles) -> None:
    """Clear the way for a first start. RabbitMQ may not be able to open what an unfinished one has left."""
    indexes = files.data_folder.glob("*/msg_stores/vhosts/*/queues/*/[!.]*")
    if any(index.stat().st_size for index in indexes):  # hosts used a node whose supervisor had been killed
        set_aside(files)
    write_private(files.data_folder / "first-start", b"", replace=True)
    for name in ("imported-login", "version", "refused-by"):
        (files.data_folder / name).unlink(missing_ok=True)
    for folder in _database_folders(files):
        shutil.rmtree(folder)


def imported_login(files: BrokerFiles) -> str:
    """Return the digest of this host's login as the database last imported it."""
    return _read(files, "imported-login")


def mark_started(files: BrokerFiles, login: str, version: str) -> None:
    """Record that RabbitMQ `version` has opened the database, and imported the login with that digest."""
    for name in ("first-start", "refused-by"):
        (files.data_folder / name).unlink(missing_ok=True)
    for name, text in (("imported-login", login), ("version", version)):
        write_private(files.data_folder / name, text.encode(), replace=True)  # also makes the deletions durable


def check_version(files: BrokerFiles, installed: str) -> None:
    """Raise `DataRefused` if this version has refused the database, or is of an older series and could damage it."""
    if not installed or not has_database(files):
        return
    if installed == _read(files, "refused-by") or _series(installed) < _series(_read(files, "version")):
        raise DataRefused(files, installed)


def note_refusal(files: BrokerFiles, installed: str) -> None:
    """If the output of a failed start shows that RabbitMQ refused the database, record that and raise `DataRefused`."""
    if has_database(files) and _REFUSALS.search((files.folder / "console.log").read_text("utf-8", "replace")):
        write_private(files.data_folder / "refused-by", installed.encode(), replace=True)
        raise DataRefused(files, installed)


def set_aside(files: BrokerFiles) -> Path:
    """Rename the data folder of a stopped node, with a copy of its logins, and return the new path."""
    stamp = time.strftime("%Y%m%d-%H%M%S")
    names = (files.folder / f"data-{stamp}{f'-{number}' if number else ''}" for number in itertools.count())
    target = next(name for name in names if not name.exists())
    try:
        with contextlib.suppress(FileNotFoundError):
            shutil.copy(files.logins_file, files.data_folder)
        files.data_folder.rename(target)
        sync_folder(files.folder)
    except OSError as error:
        raise BrokerNodeError(f"cannot move {files.data_folder} to {target}: {error.strerror}") from error
    return target


def _database_folders(files: BrokerFiles) -> list[Path]:
    return [entry for entry in entries_of(files.data_folder) if is_folder(entry)]


def _read(files: BrokerFiles, name: str) -> str:
    return (read_private(files.data_folder / name) or b"").decode(errors="replace")


def _series(version: str) -> list[int]:
    return [int(number) for number in re.findall("[0-9]+", version)[:2]]
