"""Plan, apply and undo the file changes of `fleettrio setup`.

Changes are computed first, so that they can be shown, and then applied all or nothing.

Invariants:
1. Setup is idempotent: entries that are already correct stay untouched, wherever they are in the file.
2. Entries from another version are removed before the new ones are added. Undo still restores the original contents.
   The exception is hooks that work and that the harness trusts by hash.
3. Undo restores a file's original bytes if it is unchanged since setup. Otherwise it removes only fleettrio's entries.
   If the user edited a file that fleettrio owns, a copy is kept.
"""

import contextlib
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from fleettrio import __version__
from fleettrio._util.dotfiles import Dotfile, missing_folders, read_dotfile, write_dotfile, write_error
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.integrations.edits.conflicts import Conflict
from fleettrio.integrations.edits.entries import Created, Edit, FileEdit
from fleettrio.integrations.edits.plans import home_of
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.integrations.harnesses.programs import Style, finds_programs, launchers
from fleettrio.integrations.setup.undo_log import FileRecord, Record, UndoLog, digest


class Change(msgspec.Struct, frozen=True):
    """A planned change to one file. If `after` is None, the file is deleted."""

    file: Dotfile
    after: bytes | None
    before: bytes | None = None
    """The contents that a later undo restores."""
    made: Created = msgspec.field(default_factory=list)
    note: str = ""
    folders: tuple[str, ...] = ()
    """The folders created for the file, innermost first."""


def harnesses_with_setup() -> list[str]:
    """Return the harnesses that `setup` supports. The others are configured only by `fleettrio HARNESS`."""
    return [harness for harness in HARNESSES if integration_of(harness).plan]


class Setup:
    """Installs and removes fleettrio's configuration for one harness, using this home's undo log."""

    def __init__(self, harness: str, env: Mapping[str, str], undo_log: UndoLog) -> None:
        self.harness, self.title = harness, HARNESSES[harness]
        self._integration = integration_of(harness)
        plan = self._integration.plan
        if plan is None:
            raise FleetTrioError(f"{self.title} needs no setup", hint=f"start it with `fleettrio {harness}`")
        self.plan = plan(env, Style.PORTABLE)
        self._released = {edit.path: edit for edit in plan(env, Style.RELEASED).edits}
        self._reporting = {edit.path: edit for edit in plan(env, Style.REPORTING).edits}
        self._launchers = [FileEdit(*script, b"fleettrio") for script in launchers(harness, home_of(env)).items()]
        self._env = env
        self._undo_log = undo_log
        self._record = undo_log.read(harness)

    @property
    def is_recorded(self) -> bool:
        return self._record is not None

    def is_installed(self) -> bool:
        """Return whether any of the harness's files has entries from any fleettrio version. May raise `ConfigError`."""
        files = ((edit, read_dotfile(edit.path)) for edit in self.plan.edits)
        return any(edit.revert(file, []) != file.data for edit, file in files)

    def missing(self) -> list[Path]:
        """Return the files that setup must write before the harness works here. May raise `ConfigError`."""
        outdated = [edit.path for edit in self.plan.edits if not _is_complete(edit)]
        missing = [path for path in outdated if not self._has_earlier(path)]
        if all(map(_is_complete, self._released.values())):  # they need no launcher
            return missing
        scripts = [edit.path for edit in self._launchers if not _is_complete(edit)]
        return missing + scripts if scripts and not finds_programs(self.harness, self._env) else missing

    def _has_earlier(self, path: Path) -> bool:
        """Return whether the file has the complete entries of an earlier release, which still work."""
        return _is_complete(self._released[path]) or _is_complete(self._reporting[path])

    def conflicts(self) -> list[Conflict]:
        """Return the settings that keep the integration from working. May raise `ConfigError`."""
        find = self._integration.conflicts
        return list(find(self.plan.folder)) if find else []

    # Installing

    def plan_install(self) -> list[Change]:
        """Return the changes that setup would make. Raise `ConfigError` if a file cannot be parsed or merged."""
        edits = (*self._launchers, *self.plan.edits)
        return [change for edit in edits if (change := self._install_change(edit)) is not None]

    def _install_change(self, edit: Edit) -> Change | None:
        file = read_dotfile(edit.path)
        if edit.is_complete(file) or (edit.path == self.plan.hashed and self._has_earlier(edit.path)):
            return None
        written = self._record_of(edit.path)
        before = edit.revert(file, [] if written is None else written.made)
        if written is not None and not written.before and _is_blank(before):
            before = None
        after, made = edit.apply(msgspec.structs.replace(file, data=before))
        return Change(file, after, before, made, folders=(*missing_folders(file), *self._shared_folders(file)))

    def _shared_folders(self, file: Dotfile) -> list[str]:
        """Return the file's parents that another harness's setup created, so that the last undo can remove them."""
        created: set[str] = set()
        for harness in HARNESSES.keys() - {self.harness}:
            with contextlib.suppress(ConfigError):
                if record := self._undo_log.read(harness):
                    created.update(*(written.folders for written in record.files))
        return [folder for folder in map(str, file.target.parents) if folder in created]

    def install(self, changes: list[Change]) -> list[Path]:
        """Apply the changes and return the paths of the backups. On `ConfigError`, every file is rolled back."""
        require_writable(changes)
        harness = self.harness
        copies: dict[str, bytes] = {}
        files: list[FileRecord] = []
        for number, change in enumerate(changes):
            name = "" if change.before is None else f"{number}-{change.file.path.name}"
            if change.before is not None:
                copies[name] = change.before
            old = self._record_of(change.file.path)
            files.append(
                FileRecord(
                    path=str(change.file.path),
                    before=digest(change.before),
                    after=digest(change.after),
                    copy=name,
                    made=change.made,
                    folders=[*change.folders, *(old.folders if old else [])],
                )
            )
        record = Record(harness, __version__, [*files, *self._untouched(changes)])
        for old in self._untouched(changes):  # keep their backups, under names that do not collide
            data = self._undo_log.read_backup(harness, old)
            if data is not None:
                old.copy = f"{len(copies)}-kept-{Path(old.path).name}"
                copies[old.copy] = data
        self._undo_log.save(record, copies)
        done: list[Change] = []
        try:
            for change in changes:
                write_dotfile(change.file, change.after)
                done.append(change)
        except ConfigError:
            for change in reversed(done):
                write_dotfile(read_dotfile(change.file.path), change.file.data)
            _remove_empty(folder for change in changes for folder in change.folders)
            if self._record is None:
                self._undo_log.forget(harness)
            raise
        return [self._undo_log.backup_path(harness, written) for written in files if written.copy]

    # Undoing

    def plan_undo(self) -> list[Change]:
        """Return the changes that undo would make. Raise `ConfigError` if a file cannot be parsed."""
        return [change for edit in self._all_edits() if (change := self._undo_change(edit)) is not None]

    def _all_edits(self) -> list[Edit]:
        """Return the plan's edits, plus those at paths that an earlier setup used with other environment variables."""
        edits = [*self.plan.edits, *self._launchers]
        for written in self._record.files if self._record else []:
            path = Path(written.path)
            if all(edit.path != path for edit in edits):
                edits += [edit.at(path) for edit in edits if edit.path.stem == path.stem][:1]
        return edits

    def _undo_change(self, edit: Edit) -> Change | None:
        file, written = read_dotfile(edit.path), self._record_of(edit.path)
        if file.data is None or (written is not None and digest(file.data) == written.before):
            return None
        if written is not None and digest(file.data) == written.after:
            with contextlib.suppress(ConfigError):  # without the backup, removing the entries is equivalent
                before = self._undo_log.read_backup(self.harness, written)
                return Change(file, before, note="created by setup" if before is None else "restored from backup")
        after = edit.revert(file, None if written is None else written.made)
        if after == file.data:
            return None
        if written is not None and not written.before and _is_blank(after):
            after = None
        reason = "edited since setup" if written is not None else "not in this home's undo log"
        return Change(file, after, note=f"{reason}: only fleettrio's entries are removed")

    def undo(self, changes: list[Change]) -> list[Path]:
        """Apply the undo, and return the saved copies of fleettrio's files that were edited.

        May raise `ConfigError`.
        """
        require_writable(changes)
        saved = []
        ours = {edit.path: edit.content for edit in self._all_edits() if isinstance(edit, FileEdit)}
        for change in changes:
            path, data, written = change.file.path, change.file.data, self._record_of(change.file.path)
            is_as_written = written is not None and digest(data) == written.after
            if data is not None and path in ours and ours[path] != data and not is_as_written:
                saved.append(self._undo_log.save_edited(self.harness, path.name, data))
        for change in changes:
            write_dotfile(change.file, change.after)
        if self._record:
            _remove_empty(folder for written in self._record.files for folder in written.folders)
        self._undo_log.forget(self.harness)
        return saved

    def _record_of(self, path: Path) -> FileRecord | None:
        return self._record.of(path) if self._record else None

    def _untouched(self, changes: list[Change]) -> list[FileRecord]:
        """Return the undo records of the files that `changes` does not touch."""
        changing = {str(change.file.path) for change in changes}
        return [written for written in (self._record.files if self._record else []) if written.path not in changing]


def _is_complete(edit: Edit) -> bool:
    return edit.is_complete(read_dotfile(edit.path))


def _remove_empty(folders: Iterable[str]) -> None:
    for folder in sorted(folders, reverse=True):  # each before its parent
        with contextlib.suppress(OSError):  # not empty, or already deleted
            Path(folder).rmdir()


def _is_blank(data: bytes | None) -> bool:
    return data is not None and data.strip() in (b"", b"{}")


def require_writable(changes: list[Change]) -> None:
    """Raise `ConfigError` unless every one of the files may be changed."""
    for change in changes:
        problem = write_error(change.file)
        if problem is not None:
            raise problem
