"""Say how the caller's branch differs from the one on which the combined work stands."""

from fleettrio._util.phrases import counted, name_list
from fleettrio.cli.common.display import one_line
from fleettrio.runs.laptop.branch_updates import Position


def describe_position(position: Position) -> str:
    """Return "" if there is nothing to say."""
    branch = one_line(position.branch, 200)
    if position.standing == "gone":
        return f"it is meant for the branch {branch}, which no longer exists"
    if position.standing != "moved":
        return ""
    if position.lost:
        commits = "; ".join(one_line(commit, 80) for commit in position.lost)
        return f"merging it would bring back commits that {branch} no longer has: {commits}"
    if not position.behind:
        return f"it does not stand on {branch}"

    effect = f"; they conflict in {name_list(position.conflicts)}" if position.conflicts else ""
    return f"it lacks {counted(position.behind, 'commit')} of {branch}{effect}"
