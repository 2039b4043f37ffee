"""Check commits of the combined work, and remember the verdicts between combinings."""

from fleettrio.runs.git.command import GitError
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.records import Run
from fleettrio.runs.runner.workspace import Verdict, Watch, Workspace


class Outdated(Exception):
    """The run's results have changed."""


class Checks:
    """The verdicts of one combining, each from a checkout without the files of another commit's check."""

    def __init__(
        self, store: RunStore, repository: Repository, workspace: Workspace, run: Run, *, is_last: bool
    ) -> None:
        self._store = store
        self._tree = repository.tree_of
        self._workspace = workspace
        self._run = run
        self._is_last = is_last
        self._fresh: dict[str, Verdict] = {}
        self._confirmed: set[str] = set()
        self.flaky: set[str] = set()
        self._uses_stored = True

    def passes(self, commit: str) -> bool:
        return (self._stored(commit) or self.fresh(commit)).is_pass

    def fresh(self, commit: str) -> Verdict:
        """Return a verdict that this combining has reached itself."""
        return self._fresh.get(commit) or self._check(commit)

    def confirmed(self, commit: str) -> Verdict:
        """Return a pass, or a failure that has occurred twice or reached a limit."""
        if stored := self._stored(commit):
            return stored
        verdict = self.fresh(commit)
        if not (verdict.is_pass or verdict.was_stopped or commit in self._confirmed):
            self._confirmed.add(commit)
            verdict = self._check(commit)
            if verdict.is_pass:
                self.flaky.add(commit)
        self._keep(commit, verdict)
        return verdict

    def forget(self) -> None:
        """Discard the verdicts of earlier combinings, because the machine has changed since."""
        self._uses_stored = False
        self._store.forget_verdicts()

    def _stored(self, commit: str) -> Verdict | None:
        if not self._uses_stored or commit in self._fresh or commit == self._run.head:  # that one tests the machine
            return None
        stored = self._store.verdict(self._tree(commit))
        return Verdict(*stored) if stored else None

    def _check(self, commit: str) -> Verdict:
        try:
            verdict = self._verify(commit)
        except GitError as error:  # every task's commit has been checked out, so the merge is to blame
            self._workspace.discard()
            verdict = Verdict("check-error", str(error))
        if self._is_outdated():
            raise Outdated
        self._fresh[commit] = verdict
        if verdict.is_pass:
            self._keep(commit, verdict)
        return verdict

    def _verify(self, commit: str) -> Verdict:
        """Check without the files that agents have left in `/tmp`, unless the base itself needs the shared one."""
        watch = Watch(self._is_outdated)
        self._workspace.tries_own_tmp = True
        verdict = self._workspace.verify(commit, watch)
        if verdict.is_pass or not verdict.had_own_tmp or self._store.run().has_own_tmp is not None:
            return verdict

        base = verdict if commit == self._run.head else self._workspace.verify(self._run.head, watch)
        if self._is_outdated():
            raise Outdated
        with self._store.editing_run() as run:
            run.has_own_tmp = base.is_pass
        return verdict if base.is_pass else self._workspace.verify(commit, watch)

    def _keep(self, commit: str, verdict: Verdict) -> None:
        with self._store.transaction():
            if self._is_last and not self._is_outdated():
                self._store.put_verdict(self._tree(commit), verdict.outcome, "" if verdict.is_pass else verdict.output)

    def _is_outdated(self) -> bool:
        return self._store.run().revision != self._run.revision
