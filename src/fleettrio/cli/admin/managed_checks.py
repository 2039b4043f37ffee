"""The `doctor` checks of the managed broker, which need no daemon."""

import datetime as dt
from collections.abc import Iterator

from fleettrio.config.paths import Paths
from fleettrio.deploy.broker import running
from fleettrio.deploy.broker.data_folder import DataRefused, check_version
from fleettrio.deploy.broker.installation import selected_version
from fleettrio.deploy.broker.open_files import count_if_short
from fleettrio.deploy.broker.settings import BrokerFiles, Settings, files_of
from fleettrio.errors import FleetTrioError
from fleettrio.schema import Check

_NAME = "managed broker"


def check_managed_broker(paths: Paths) -> Iterator[Check]:
    """Check this home's managed broker, if it has one."""
    files = files_of(paths)
    try:
        if (settings := files.read_settings()) is not None:
            yield from _check_node(files, settings)
            yield _check_certificate(files)
    except FleetTrioError as problem:
        reason = "broker-data-refused" if isinstance(problem, DataRefused) else ""
        yield Check(_NAME, ok=False, detail=str(problem), fix=problem.hint, reason=reason)


def _check_node(files: BrokerFiles, settings: Settings) -> Iterator[Check]:
    version, record = selected_version(settings.server_folder), running.read_record(files)
    if record is not None and running.is_ready(files):
        reach = f"advertised as {', '.join(settings.advertise)}" if settings.advertise else "not advertised"
        yield Check(_NAME, ok=True, detail=f"running on port {settings.port}, {reach}")
        if count := count_if_short(record):
            detail = f"RabbitMQ has {count} files open, and its queues fail at {record.open_files}"
            fix = "raise your hard limit on open files (`ulimit -Hn`), then run `fleettrio restart --with-broker`"
            yield Check("broker open files", ok=False, detail=detail, fix=fix, reason="broker-open-files")
        return
    check_version(files, version)
    if running.supervisor_pid(files):
        fix = f"wait, or see {files.log_file}"
        yield Check(
            _NAME, ok=False, detail="starting, or restarting after a failure", fix=fix, reason="broker-starting"
        )
    else:
        yield Check(_NAME, ok=False, detail="not running", fix="fleettrio up", reason="broker-stopped")


def _check_certificate(files: BrokerFiles) -> Check:
    from fleettrio.deploy.broker.certificates import RENEW_BEFORE, server_expiry  # slow to import

    name, expiry = "broker certificate", server_expiry(files)
    if expiry is not None and expiry - dt.datetime.now(dt.UTC) > RENEW_BEFORE / 2:
        return Check(name, ok=True, detail=f"valid until {expiry:%Y-%m-%d}, and renewed automatically")
    detail = "is missing or damaged" if expiry is None else f"has not been renewed; it is valid until {expiry:%Y-%m-%d}"
    fix = "fleettrio up --with-broker"
    return Check(name, ok=False, detail=f"{files.server_file} {detail}", fix=fix, reason="broker-certificate")
