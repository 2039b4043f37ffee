"""Give the commits of a sent project the sender's tags and branch names. Both hosts use this. Every function blocks.

Invariants:
1. Only commits in the history of the sender's HEAD are named, and a tag's message is not sent.
2. A name moves only if it is where a sender left it, and no worktree has it checked out. So no agent loses a commit.
"""

import re
import tempfile
from collections.abc import Mapping

from fleettrio.git.projects.branches import folders_of, in_use, list_refs, resolve, update_refs
from fleettrio.git.projects.packs import present
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.schema.projects import NameCommits
from fleettrio.schema.spawns import BRANCH_PREFIX

SENT = "refs/fleettrio/sent/"
"""The prefix of the refs that record where a sender left each name."""
_UNBORN = f"refs/heads/{BRANCH_PREFIX}none"
_REF = re.compile(r"refs/(?:heads|tags)/(\S+)")


def default_branch(repo: ScratchRepository) -> dict[str, str]:
    """Return the ref and the commit of the default branch, if there is one."""
    remote = "refs/remotes/origin/"
    named = repo.query("symbolic-ref", "-q", f"{remote}HEAD", empty_on=(1, 128)).removeprefix(remote)
    for name in filter(None, (named, repo.settings.get("init.defaultbranch"), "main", "master", "trunk")):
        if commit := resolve(repo, f"refs/heads/{name}") or resolve(repo, remote + name):
            return {f"refs/heads/{name}": commit}
    return {}


def tags_of(repo: ScratchRepository) -> tuple[dict[str, str], list[str]]:
    """Return the commit of each tag in the history of HEAD, newest first, and the names of the annotated ones."""
    options = ("--merged", repo.head, "--sort=-creatordate", "--format=%(refname) %(objectname)")
    listed = repo.query("for-each-ref", *options, "refs/tags")
    objects = dict(line.split(" ") for line in listed.split("\n") if line and line.isprintable())
    peeled = "".join(f"{each}^{{commit}}\n" for each in objects.values())
    tags = dict(zip(objects, repo.git("cat-file", "--batch-check=%(objectname)", data=peeled).split(), strict=True))
    return tags, [name for name in tags if tags[name] != objects[name]]


def is_sendable(ref: str) -> bool:
    """Return whether `ref` is a branch or a tag that cannot be mistaken for an agent's branch or a full ref."""
    found = _REF.fullmatch(ref) if ref.isprintable() else None
    return found is not None and not f"{found[1].casefold()}/".startswith((BRANCH_PREFIX, "refs/", "head/"))


def create_names(repo: ScratchRepository, params: NameCommits, *, may_move: bool) -> list[str]:
    """Create the refs in a repository that this host keeps, and return those that were left as they are."""
    if not repo.head:  # or its empty main worktree would have the default branch checked out
        repo.write("symbolic-ref", "HEAD", _UNBORN)
    commits = set(present(repo, params.refs.values()))
    wanted = {ref: commit for ref, commit in params.refs.items() if is_sendable(ref) and commit in commits}
    wanted |= _tag_objects(repo, {ref: wanted[ref] for ref in params.annotated if ref in wanted})
    refs = list_refs(repo, "refs/heads/", "refs/tags/", SENT)
    # A tag would hide the branch of the same name, and the disk may ignore case.
    names = {_short(ref).casefold() for ref in refs if not ref.startswith(SENT)}
    occupied = names.union(*map(folders_of, names))
    checked_out = in_use(repo)
    left = [ref for ref in params.refs if ref not in wanted]
    updates = []
    for ref, target in wanted.items():
        name = _short(ref).casefold()
        if refs.get(ref) == target:
            continue
        if name not in occupied and names.isdisjoint(folders_of(name)):
            updates += [f"create {ref} {target}", f"update {SENT}{ref} {target}"]
        elif may_move and refs.get(ref, "") == refs.get(SENT + ref) and _short(ref) not in checked_out:
            updates += [f"update {ref} {target} {refs[ref]}", f"update {SENT}{ref} {target}"]
        else:
            left.append(ref)
    update_refs(repo, updates)
    return left


def _short(ref: str) -> str:
    return ref.split("/", 2)[2]


def _tag_objects(repo: ScratchRepository, tags: Mapping[str, str]) -> dict[str, str]:
    """Write an annotated tag for each, because `git describe` ignores the others. The same tag gives the same id."""
    if not tags:
        return {}
    with tempfile.TemporaryFile(dir=repo.folder) as paths:
        for number, (ref, commit) in enumerate(tags.items()):
            text = (
                f"object {commit}\ntype commit\ntag {_short(ref)}\ntagger fleettrio <fleettrio@localhost> 0 +0000\n\n"
            )
            file = repo.folder / f"tag-{number}"
            file.write_bytes(text.encode())
            paths.write(bytes(file) + b"\n")
        paths.seek(0)
        written = repo.write("hash-object", "-w", "-t", "tag", "--no-filters", "--stdin-paths", given=paths)
    return dict(zip(tags, written.split(), strict=True))
