"""Make bash report each failure in set-up, a check or tear-down, and not only that of the last command.

Unlike `set -e`, this lets the later commands run, because they may clean up.
"""

_PRELUDE = r"""
set -o errtrace
_ft_code=
_ft_place=
# `yes` ends only by failing.
yes() { command yes "$@" || true; }

# These three take an exit code, and then those of the pipeline's commands.
_ft_is_only_cut() {
    [[ $_ft_may_cut && $1 = 141 && " ${*:2}" =~ ^(\ 0|\ 141)+\ 0$ ]]
}
_ft_on_error() {
    # A sourced file answers for its own commands, like any script.
    if [[ -f ${BASH_SOURCE[1]-} ]] || _ft_is_only_cut "$@"; then return 0; fi
    # A subshell has no other way to report it.
    if ((BASH_SUBSHELL)); then exit "$1"; fi
    : "${_ft_code:=$1}" "${_ft_place:=$BASH_COMMAND}"
}
_ft_end() {
    if [[ $1 != 0 ]] && ! _ft_is_only_cut "$@"; then exit "$1"; fi
    if [[ $_ft_code ]]; then echo "[an earlier command failed with exit code $_ft_code, at: $_ft_place]"; fi
    exit "${_ft_code:-0}"
}

trap '_ft_on_error $? "${PIPESTATUS[@]}"' ERR
trap '_ft_end $?' EXIT
"""


def strict(line: str, *, may_cut: bool) -> str:
    """Return a script for bash with `pipefail` that fails if any command of `line` fails without being tested.

    With `may_cut`, it is no failure that a reader such as `head` ends the command before it with SIGPIPE.
    """
    # After a pipeline that was cut, bash skips what follows `&&`, and that must not pass.
    may_have_skipped = "&&" in line.partition("|")[2]
    codes = "" if may_have_skipped else '"${PIPESTATUS[@]}"'
    # With the prelude on the first line, errors have the operator's line numbers.
    prelude = _PRELUDE.replace("\\", "\\\\").replace("'", "\\'").replace("\n", "\\n")
    # The line may replace the trap for EXIT, so the script also ends with that call.
    return f"_ft_may_cut={'yes' if may_cut else ''}; eval $'{prelude}'; {line}\n\n_ft_end $? {codes}"


def can_hide_failure(line: str) -> bool:
    """Return whether a plain shell could go on after a failure that `line` does not test."""
    return any(separator in line.replace("||", "").strip() for separator in "|;\n")
