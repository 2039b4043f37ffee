"""A project, and the repository of a run on it."""

import os
import subprocess

from fleettrio.runs.git.repository import Repository
from fleettrio.schema.runs import RunOptions, RunRequest
from tests.support.repositories import NO_MAINTENANCE

FILES = r"""
mkdir src tests
echo one > a; echo one > src/b; echo one > tests/test_a.py; echo one > log; printf '\0one' > image
printf '.env\nprivate/\ndeps/\n' > .gitignore
printf 'log merge=union\n*.psd filter=lfs\n*.key filter=git-crypt\n' > .gitattributes
"""
INCLUDED = {".env": (0o600, b"SECRET=1\n"), "private/tool": (0o755, b"tool\n")}


def sh(folder, script):
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    env |= {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1", "GIT_CEILING_DIRECTORIES": str(folder.parent)}
    env |= NO_MAINTENANCE
    result = subprocess.run(["sh", "-ec", script], cwd=folder, env=env, capture_output=True)
    assert result.returncode == 0, result
    return os.fsdecode(result.stdout).strip()


def make_source(folder, extra=":", hashing="sha1"):
    """Create a project with two commits."""
    folder.mkdir()
    sh(folder, f"git init -qb main --object-format={hashing}; git config user.name A; git config user.email a@b.test")
    sh(folder, f"echo old > a; git add a; git commit -qm first; {FILES} git add -A; {extra}; git commit -qm base")
    return folder


class RunRepository:
    def __init__(self, folder, source, **fields):
        history = sh(source, "git rev-list HEAD").split()
        self.base = history[0]
        self.folder = folder
        refs = {"refs/heads/main": history[-1], "refs/tags/v1": history[-1]}
        fields = {"refs": refs, "annotated": ["refs/tags/v1"], "files": INCLUDED, "user": "Ann"} | fields
        self.request = RunRequest(
            name="tasks",
            project=history[-1],
            project_name="p",
            base=self.base,
            tasks=[],
            options=RunOptions(),
            **fields,
        )
        self.repository = Repository(folder)
        self.repository.create(source, self.request)
        self.checkout = self.repository.checkout("one")
        self.path = self.checkout.path

    def attempt(self, script, start="", merge="", setup=":"):
        self.checkout.reset(start or self.base, merge)
        sh(self.path, setup)
        self.checkout.prepared()
        return self.go_on(script)

    def go_on(self, script):
        sh(self.path, script)
        return self.checkout.snapshot("The task")

    def git(self, arguments):
        return sh(self.folder / "repo.git", f"git {arguments}")

    def changed(self, commit):
        return self.git(f"diff-tree -r -z --name-only {self.base} {commit}").split("\0")[:-1]

    def has(self, text, *commits):
        """Whether a file has had this text in the history of `commits`."""
        return bool(commits and self.git(f"log -m --format=%H -S{text} {' '.join(commits)}"))
