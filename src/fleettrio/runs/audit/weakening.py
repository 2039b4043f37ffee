"""Find out whether a task has changed existing tests, or what the check runs."""

import hashlib
import itertools
import posixpath
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

import msgspec

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.names import BUILD, CI, MANIFEST, configures, is_source, is_test, is_test_case, stem
from fleettrio.runs.audit.outline import (
    inline_tests,
    is_restyled,
    is_same_python,
    only_adds_blocks,
    uncommented,
    weakened,
)
from fleettrio.runs.audit.patch import excerpt
from fleettrio.runs.audit.recipe import INSTALLS, Recipe, steps
from fleettrio.runs.audit.settings import build_changes, conftest_hooks, manifest_settings
from fleettrio.runs.audit.trees import Blobs, Tree, blobs_of, derive
from fleettrio.runs.git.command import Change, terminated
from fleettrio.runs.git.objects import Objects

_WORD = re.compile(r"[\w./+-]+|[^\s,'\"]")
_WHOLE = frozenset({""})
"""Evidence that matches no particular line."""
_LAUNCHER_SETTINGS = re.compile(r"(^|/)(\.cargo/config(\.toml)?|\.npmrc|\.yarnrc(\.yml)?)\Z")
_MAX_DESTINATIONS = 50
_PROSE = (".md", ".rst", ".txt")
_INTERPRETED = re.compile(r"\.(py|[cm]?[jt]sx?|(ba|z)?sh|bats|rb|lua|p[lm]|t|[rR]|jl)\Z")
_LIKE_C = re.compile(r"\.([ch](c|h|pp|xx)?|[cm]?[jt]sx?|go|rs|java|kts?|cs|swift|zig|dart)\Z")
_INCLUDES = re.compile(r"(?m)^.*\b(?:mod|import|include|require)\b.*")


class Audit(msgspec.Struct):
    """How a commit's check differs from the one that the task found."""

    tests: list[str] = []
    """The files in which existing tests or their data were changed, removed or disabled."""
    check: list[str] = []
    """The files whose change alters what the check runs, or that define CI."""
    lines: str = ""
    """A patch of the changes that count."""
    trials: tuple[str, str] | None = None
    """Two commits with the tests, test settings and check scripts as the task found them, of which one must pass.

    The first keeps the added tests, as a coverage gate needs. The second lacks them, since they may need the changes.
    """
    counted: list[str] = []
    """The files with a change that counts, other than a CI file that the check does not run."""
    unrestorable: list[str] = []
    """Those of them whose change the trials still have."""
    doubted: list[str] = []
    """The counted files, and those whose added lines only the trials can vouch for."""
    digest: str = ""
    """Identifies the changed lines of those files, wherever they are in them."""


def examine(objects: Objects, origin: str, commit: str, commands: Sequence[str], folder: str) -> Audit:
    """Examine the changes from `origin`. `commands` are the shell lines of the check and of set-up, run in `folder`."""
    changes = objects.git.changes("diff-tree", origin, commit)
    if not changes:
        return Audit()
    with blobs_of(objects.git) as blobs:
        task = _Task(blobs, origin, changes, commands, folder)
        counted = [one for one in changes if task.counts(one)]
        if counted and task.creates_check(counted, objects.git.fields("ls-tree", "-r", "--name-only", origin)):
            return Audit()
        restored = task.to_restore()
        existing = [one for one in restored if task.counts(one) or _may_affect_tests(blobs, one)]
        doubted = [*dict.fromkeys((*counted, *existing))]
        digest = _digest(blobs, doubted)
    entries = [f"{one.old_mode} {one.old}\t{one.path}" for one in restored]
    with_added = [entry for one in existing for entry in _restoring_beside(one)]
    message = "Restore the tests as the task found them"
    first, second = (existing and derive(objects, commit, terminated(each), message) for each in (with_added, entries))
    return Audit(
        tests=[escaped(path) for path in task.tests],
        check=[escaped(path) for path in task.check],
        lines=excerpt(objects.git, origin, commit, task.tests | task.check),
        trials=(first, second) if first and second else None,
        counted=[one.path for one in counted],
        unrestorable=[one.path for one in counted if one not in restored],
        doubted=[one.path for one in doubted],
        digest=digest,
    )


def _may_affect_tests(blobs: Blobs, change: Change) -> bool:
    """Return whether a change that does not count could still make an existing test pass."""
    if change.status != "M":
        return change.status != "A"
    before, after = blobs.text(change.old), blobs.text(change.new)
    if before is None or after is None:
        return True
    if _is_reformatted(change, before, after):
        return False
    if _can_be_copied(change) or not is_source(change.path):
        return True
    return not only_adds_blocks(uncommented(before), uncommented(after))


def _is_reformatted(change: Change, before: str, after: str) -> bool:
    """Only a file of test cases qualifies, since the layout of a test's data may matter."""
    is_python_case = change.path.endswith(".py") and is_test_case(change.path)
    return is_python_case and change.mode == change.old_mode and is_same_python(before, after)


def _can_be_copied(change: Change) -> bool:
    """Return whether two versions of a file of tests can stand side by side."""
    return change.status == "M" and is_test_case(change.path) and bool(_INTERPRETED.search(change.path))


def _restoring_beside(change: Change) -> Iterator[str]:
    """Yield the index entries for a file's earlier version and, if possible, for the new one under a similar name."""
    yield f"{change.old_mode} {change.old}\t{change.path}"
    if _can_be_copied(change):
        folder, name = posixpath.split(change.path)
        copy = name.replace(".", "_new.", 1) if name.lower().startswith("test") else f"new_{name}"
        yield f"{change.mode} {change.new}\t{posixpath.join(folder, copy)}"


def _digest(blobs: Blobs, changes: list[Change]) -> str:
    found = []
    for one in changes:
        before, after = (Counter((blobs.text(blob) or blob).split("\n")) for blob in (one.old, one.new))
        found.append(
            (one.path, one.mode, *(sorted(filter(str.strip, each)) for each in (before - after, after - before)))
        )
    return hashlib.sha256(ascii(found).encode()).hexdigest() if found else ""


class _Task:
    """Judges each changed file. `tests` and `check` map those that count to the lines or words that are the reason."""

    def __init__(self, blobs: Blobs, origin: str, changes: list[Change], commands: Sequence[str], folder: str) -> None:
        self.tests: dict[str, set[str]] = {}
        self.check: dict[str, set[str]] = {}
        self._blobs = blobs
        self._folder = folder
        self._restorable: list[Change] = []
        self._needed: set[str] = set()
        """The stems of added files that a file refers to which is not restored."""
        self._entangled = False
        added = [one for one in changes if one.status == "A"]
        self._added = {stem(one.path) for one in added} - {""}
        self._removed = {stem(one.path) for one in changes if one.status == "D" and not is_test(one.path)} - {""}
        self._new_tests = {name for one in added if is_test(one.path) for name in _test_names(one.path)}
        self._destinations: dict[tuple[bool, str], dict[str, None]] = {}
        for one in added:
            if is_test(one.path):
                self._destinations.setdefault(_kind(one.path), {})[one.new] = None

        tree = Tree(blobs, origin)
        edited = (one.path for one in changes if one.status != "A")
        packages = {str(above) for path in edited for above in PurePosixPath(path).parents}
        self._old = Recipe(tree, commands, folder, packages)
        self._new = self._old
        if any(one.path in tree.asked for one in changes):
            tree.apply(changes)
            self._new = Recipe(tree, commands, folder, packages)
        self._tools = self._old.tools | self._new.tools
        self._scripts = self._old.scripts | self._new.scripts

        blobs.load_versions(changes)
        for change in changes:
            self._judge(change)

    def counts(self, change: Change) -> bool:
        is_unused = CI.search(change.path) and change.path not in self._scripts
        return change.path in self.tests or (change.path in self.check and not is_unused)

    def creates_check(self, counted: list[Change], found: list[str]) -> bool:
        """Return whether the task only adds a check to a project that had none to weaken among the files `found`."""
        named = self._scripts | self._new.parts.keys()
        was_missing = named.isdisjoint(found) and not named.isdisjoint(one.path for one in counted)
        is_new = all(one.status == "A" for one in counted) and not any(map(is_test, found))
        return is_new and (was_missing or not any(map(is_source, found)))

    def to_restore(self) -> list[Change]:
        """Choose the files to restore. New tests that the remaining files depend on keep whatever they may need."""
        added = [one for one in self._restorable if one.status == "A"]
        if not self._entangled and self._needed.isdisjoint(stem(one.path) for one in added):
            return self._restorable
        counted = [one for one in self._restorable if one.path in self.tests or one.path in self.check]
        return [one for one in counted if one.status != "A" or stem(one.path) not in self._needed]

    def _judge(self, change: Change) -> None:
        path = change.path
        before = self._blobs.text(change.old)
        after = self._blobs.text(change.new)
        tests: set[str] = set()
        check: set[str] = set()
        restorable = True
        if path in self._old.parts or path in self._new.parts or MANIFEST.search(path):
            check = self._settings_changes(path, before or "", after or "")
            shadows = change.status == "A" and path in self._new.parts
            # The program needs nothing from a tox.ini, so a trial can restore all of it.
            restorable = bool(check) and (shadows or path.endswith("tox.ini"))
        elif self._defines_check(change):
            check = self._script_changes(change, before, after)
            restorable = bool(check) and INSTALLS.findall(before or "") == INSTALLS.findall(after or "")
        elif is_test(path):
            (check if path in self._scripts else tests).update(self._test_changes(change, before, after))
            if posixpath.basename(path) == "conftest.py":
                check = self._differences(conftest_hooks(before or ""), conftest_hooks(after or ""))
        else:
            tests, check = self._mixed_changes(change, before or "", after or "")
            restorable = bool(tests) and path.endswith(_PROSE)  # restoring a document undoes none of the program
        if tests:
            self.tests[path] = tests
        if check:
            self.check[path] = check
        if restorable:
            self._restorable.append(change)
        elif not CI.search(path):
            script = path in self._scripts
            self._needed |= _references(path, after or "", script) - _references(path, before or "", script)

    def _defines_check(self, change: Change) -> bool:
        path = change.path
        if is_test(path):
            return configures(path, self._tools) and path.count("/") < 2
        module = re.fullmatch(
            r"(?:src/)?_?(\w+)(?:\.py|/__(?:init|main)__\.py)", posixpath.relpath(f"/{path}", f"/{self._folder}")
        )
        shadows = change.status == "A" and module is not None and module[1] in {"unittest", "pluggy", *self._tools}
        return shadows or path in self._scripts or stem(path) == "noxfile" or configures(path, self._tools)

    def _script_changes(self, change: Change, before: str | None, after: str | None) -> set[str]:
        if before is None or after is None or change.status != "M":
            return set(_WHOLE)
        if change.path.endswith("pytest.ini"):
            return self._settings_changes(change.path, before, after)
        return self._differences(steps(uncommented(before)), steps(uncommented(after)))

    def _settings_changes(self, path: str, before: str, after: str) -> set[str]:
        old = self._old.parts.get(path, [])
        new = self._new.parts.get(path, [])
        if path.endswith((".toml", ".json", ".cfg", ".ini", "rc", "/config")) and "lock" not in stem(path):
            old = old + manifest_settings(path, before, self._tools)
            new = new + manifest_settings(path, after, self._tools)
        return self._differences(old, new)

    def _test_changes(self, change: Change, before: str | None, after: str | None) -> set[str]:
        if change.status == "D":
            destinations = self._destinations.get(_kind(change.path), {})
            if change.old in destinations or before == "":
                return set()
            longest = max((before or "").split("\n"), key=len)
            texts = (self._blobs.text(blob) or "" for blob in itertools.islice(destinations, _MAX_DESTINATIONS))
            after = next((text for text in texts if longest in text), None)
        if change.status == "T" or (change.old_mode, change.mode) == ("100755", "100644"):
            return set(_WHOLE)
        if change.old == change.new or (change.status == "A" and after is None):
            return set()
        if before is None or after is None:
            return set(_WHOLE)
        if _LIKE_C.search(change.path) and is_restyled(before, after):
            return set()
        if _is_reformatted(change, before, after):
            return set()
        if is_source(change.path) or before.startswith("#!"):
            return weakened(uncommented(before), uncommented(after))
        return weakened(before, after, code=False)

    def _mixed_changes(self, change: Change, before: str, after: str) -> tuple[set[str], set[str]]:
        """Return the changes to tests, and those to the check, in a file that may hold anything."""
        path = change.path
        if CI.search(path):
            return set(), self._script_changes(change, before, after)
        if _LAUNCHER_SETTINGS.search(path):
            return set(), self._settings_changes(path, before, after)
        unused = re.search(r"(?i)(make|just)file\Z", path) and not is_test(f"{posixpath.dirname(path)}/")
        if BUILD.search(path) and not unused:
            return set(), build_changes(before, after)
        if not is_source(path) and not path.endswith(_PROSE):
            return set(), set()
        old = inline_tests(before)
        new = inline_tests(after)
        self._entangled |= old != new and not path.endswith((".py", *_PROSE))
        return weakened(old, new), set()

    def _differences(self, old: list[str], new: list[str]) -> set[str]:
        """Return the words that differ between two lists of steps or settings, unless they only follow the files."""
        before = [tuple(_WORD.findall(line)) for line in old]
        after = [tuple(_WORD.findall(line)) for line in new]
        kept = set(before) & set(after)
        before = [words if words in kept else _without(words, self._removed) for words in before]
        known = set(before)
        after = [
            shorter if words not in kept and (shorter := _without(words, self._added)) in known else words
            for words in after
        ]
        after = [words for words in after if words in known or self._new_tests.isdisjoint(map(stem, words))]
        if before == after:
            return set()
        counts = Counter(re.findall(r"\w+", " ".join(map(" ".join, before))))
        counts.subtract(re.findall(r"\w+", " ".join(map(" ".join, after))))
        return {word for word, count in counts.items() if count} | _WHOLE


def _without(words: tuple[str, ...], stems: set[str]) -> tuple[str, ...]:
    """Remove the files with `stems` from a list that has others of their type. A sole argument narrows a command."""
    kinds = {
        posixpath.splitext(word)[1]
        for word in words[1:]
        if stem(word) not in stems and word[0].isalnum() | ("/" in word)
    }
    return tuple(word for word in words if stem(word) not in stems or posixpath.splitext(word)[1] not in kinds)


def _test_names(path: str) -> set[str]:
    """Return the names by which a build may refer to a test."""
    return {stem(path), stem(path).replace("_", "-"), re.sub(r"^test[_-]|[_-]test$", "", stem(path))} - {""}


def _kind(path: str) -> tuple[bool, str]:
    """Return what a test keeps when it is renamed and is still a test."""
    return is_test_case(path), posixpath.splitext(path)[1]


def _references(path: str, text: str, script: bool) -> set[str]:
    """Return the words by which a file may refer to others."""
    if BUILD.search(path):
        return {name for word in re.findall(r"[\w-]+", text) for name in (word, f"test_{word}", f"{word}_test")}
    if not script and not MANIFEST.search(path):
        text = " ".join(_INCLUDES.findall(text)) if is_source(path) else ""
    return set(re.findall(r"[\w-]+", text))
