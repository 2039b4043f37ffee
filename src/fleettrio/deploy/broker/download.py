"""Download RabbitMQ from conda-forge, without root, for a machine that has none."""

import re
from pathlib import Path

from fleettrio.deploy.broker.installation import (
    DOWNLOADED_SERIES,
    RabbitMQMissing,
    install_command,
    own_prefix,
    server_folder,
)
from fleettrio.deploy.downloads.child import DownloadError, Reporter
from fleettrio.deploy.downloads.conda import install_packages, local_target

_UNUSABLE = re.compile(r'["$`\\:\n]')
"""Erlang's start script has its folder in double quotes, and the folder is put on a PATH."""


def ensure_rabbitmq(reporter: Reporter, remembered: str = "") -> None:
    """Download RabbitMQ unless `server_folder` finds one. May raise `DownloadError` or `BrokerNodeError`."""
    if _is_installed(remembered):
        return
    prefix, what = own_prefix(), f"RabbitMQ {DOWNLOADED_SERIES}"
    try:
        if found := _UNUSABLE.search(str(prefix)):
            raise DownloadError("unsupported-platform", f"RabbitMQ cannot run from {prefix}, which has {found[0]!r}")
        target = local_target()
        reporter.note(f"RabbitMQ is not installed; installing it in {prefix}, once")
        specs = [f"rabbitmq-server {DOWNLOADED_SERIES}.*"]
        install_packages(prefix, specs, target, what=what, reporter=reporter, finish=_quote_paths)
    except DownloadError as error:
        raise error.offering(f"install RabbitMQ yourself: {install_command()}") from error
    if not _is_installed(remembered):
        raise DownloadError("disk", f"{prefix} has no RabbitMQ that can run", "delete it, then run this command again")


def _is_installed(remembered: str) -> bool:
    try:
        server_folder(remembered)
    except RabbitMQMissing:
        return False
    return True


def _quote_paths(prefix: Path) -> None:
    """Quote the paths in RabbitMQ's scripts, which would otherwise fail in a home folder with spaces."""
    for name, unquoted in (
        ("rabbitmq-defaults", r"(?<=^SYS_PREFIX=)/.*"),
        ("rabbitmq-env", r"(?<=`dirname )\$SCRIPT_PATH|(?<=^\. )\$\{RABBITMQ_SCRIPTS_DIR\}\S*"),
    ):
        script = prefix / "lib/rabbitmq/sbin" / name
        script.write_bytes(re.sub(unquoted.encode(), rb'"\g<0>"', script.read_bytes(), flags=re.MULTILINE))
