#!/usr/bin/env bash
# Fuzzes the compiled readers of headers, AMQP frames and bundles under AddressSanitizer, against the pure ones.
# A fourth target opens sealed messages.
#
#   scripts/fuzz.sh [SECONDS]   run each target for SECONDS (default 600)
#   scripts/fuzz.sh FILE        run one input that an earlier run saved in .venv-fuzz/findings/
#
# The instrumented build, the corpus and the findings stay in .venv-fuzz/. Later runs continue from that corpus.
set -euo pipefail
cd "$(dirname "$0")/.."
fuzz=$PWD/.venv-fuzz
argument=${1:-600}

say() { printf 'fuzz: %s\n' "$*"; }
fail() { say "$@" >&2; exit 1; }

[[ $argument =~ ^[1-9][0-9]*$ || -f $argument ]] || fail "expected a number of seconds or a saved input, got: $argument"
[ "$(uname -s)" = Linux ] || fail "this needs Linux, where atheris ships with AddressSanitizer"
clang -fsanitize=address -x c -o /dev/null - <<< 'int main(void) { return 0; }' 2> /dev/null \
    || fail "clang with AddressSanitizer is missing; on Debian 12: apt-get install clang libclang-rt-14-dev"

export PIP_DISABLE_PIP_VERSION_CHECK=1
python=$fuzz/bin/python
[ -x "$python" ] || python3.14 -m venv "$fuzz" || fail "this needs python3.14, because Atheris has no build for 3.15"
"$python" -m pip install --quiet --no-compile --no-deps --require-hashes -r requirements.lock
"$python" -m pip install --quiet 'atheris>=3.1,<4'

say "building the instrumented extension"
rm -rf "$fuzz/source"
mkdir -p "$fuzz/source" "$fuzz/findings"
tar -c --exclude '*.so' --exclude _fast.c --exclude '*.egg-info' --exclude __pycache__ \
    pyproject.toml setup.py README.md LICENSE src | tar -x -C "$fuzz/source"
CC=clang LDSHARED='clang -shared' CFLAGS='-fwrapv -fsanitize=address,fuzzer-no-link' \
    FLEETTRIO_EXTENSIONS=yes FLEETTRIO_DEBUG=1 \
    "$python" -m pip install --quiet --no-deps --no-build-isolation --ignore-requires-python --force-reinstall "$fuzz/source"
runtime=$("$python" -c 'import atheris; print(atheris.path())')/asan_with_fuzzer.so

# Python's own allocator would hide object boundaries from AddressSanitizer. The interpreter leaks at exit by design.
# Recording where each object was allocated is four times slower, so it is done only when repeating one input.
run() {
    local target=$1 frames=$2
    shift 2
    ASAN_OPTIONS=detect_leaks=0:allow_addr2line=1:quarantine_size_mb=16:malloc_context_size=$frames \
        LD_PRELOAD=$runtime PYTHONMALLOC=malloc PYTHONPATH='' "$python" -m "tests.fuzz.$target" "$@" -detect_leaks=0
}

if [ -f "$argument" ]; then
    name=$(basename "$argument")
    run "${name%%-*}" 30 "$argument"
    exit
fi

noise='^#[0-9]+\s+(NEW|REDUCE) |^INFO: Instrumenting|# Uses: |^###### '
failed=()
for target in header frames bundles sealed; do
    say "$target: running for $argument s"
    mkdir -p "$fuzz/corpus/$target"
    run "$target" 0 "$fuzz/corpus/$target" -max_total_time="$argument" -max_len=4200 -timeout=60 -print_funcs=0 \
        -artifact_prefix="$fuzz/findings/$target-" 2>&1 | grep --line-buffered -Ev "$noise" \
        || failed+=("$target")
done
[ ${#failed[@]} -eq 0 ] || fail "failed: ${failed[*]}; repeat an input with: bash scripts/fuzz.sh .venv-fuzz/findings/FILE"
say "nothing found"
