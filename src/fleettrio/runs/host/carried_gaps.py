"""Carry the tests of an open gap to the next run of its task, which must then pass them. Functions block."""

import io
import os

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.new_tests import NewTests
from fleettrio.runs.audit.reports import named_test
from fleettrio.runs.audit.trees import derive
from fleettrio.runs.git.command import terminated
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.records import Claim, RunError, Task
from fleettrio.runs.model.verification import MAX_CLAIM_PATCH, claimed_tests, gaps_of
from fleettrio.schema.runs import GapFile, GapTests, RunRequest
from fleettrio.wire.tree_paths import is_tree_path

_MAX_BYTES = 128 * 1024
_PLAIN, _EXECUTABLE = "100644", "100755"


def gap_tests(store: RunStore, verification: Task, n: int) -> GapTests:
    """Return the gaps that a verification has shown for a task, with the files of their tests if those are small."""
    gaps = gaps_of(verification, [n])
    found = GapTests([claim.gap for claim in gaps])
    if not verification.tests_commit:
        return found

    objects = Repository(store.folder).objects
    span = verification.verified_commit, verification.tests_commit
    paths = NewTests(objects, *span).only(*claimed_tests(verification, [n]))
    room = _MAX_BYTES
    for one in objects.git.changes("diff-tree", *span):
        if one.path in paths and one.mode in (_PLAIN, _EXECUTABLE):
            contents = io.BytesIO()
            if not objects.git.copy("cat-file", "blob", one.new, into=contents, limit=room):
                return GapTests(found.lines)
            room -= contents.tell()
            found.files.append(GapFile(os.fsencode(one.path), one.mode == _EXECUTABLE, contents.getvalue()))
    return found


def adopt_gaps(store: RunStore, request: RunRequest, numbers: list[int]) -> None:
    """Give each of these new tasks a verification for each gap that an earlier run has left open."""
    if not request.earlier.gaps:
        return

    repository = Repository(store.folder)
    base = store.run().base
    for task in map(store.task, numbers):
        for gaps in request.earlier.gaps.get(task.key, ()):
            n = store.next_own_number()
            tests = _commit_of(repository, base, gaps)
            patch = repository.diff(base, tests, MAX_CLAIM_PATCH) if tests else ""
            verification = Task(n=n, key=f"verification:{n}", title="", text="", state="verified", verifies=[task.n])
            verification.claims = [Claim(task.n, line, named_test(line), True, patch=patch) for line in gaps.lines]
            verification.verified_by = "the verifier of an earlier run"
            verification.verified_commit = base
            verification.tests_commit = tests
            store.put(verification)


def _commit_of(repository: Repository, base: str, gaps: GapTests) -> str:
    entries = []
    for file in gaps.files:
        path = os.fsdecode(file.path)
        if not is_tree_path(escaped(path)):
            raise RunError("malformed", f"{escaped(path)[:200]} cannot be the test of a gap", "reword its task")
        blob = repository.objects.git("hash-object", "-w", "--stdin", data=os.fsdecode(file.contents))
        entries.append(f"{_EXECUTABLE if file.is_executable else _PLAIN} {blob}\t{path}")
    return derive(repository.objects, base, terminated(entries), "Add the verifier's failing tests") if entries else ""
